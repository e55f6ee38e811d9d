// What lockstep_train() computes, how it stops and resumes, and what it leaves in the process.
#include <csignal>
#include <cstddef>

#include "tests/api/fixture.h"

namespace lockstep::api_test::training_test {
namespace {

/// The distance from the weights of plain SGD with momentum on the unshuffled data.
double distance_from_plain_loop(const Outcome& outcome, bool counts, double rate = 0.05) {
  double slope = 0.5, bias = 0.5, slope_velocity = 0, bias_velocity = 0;
  for (int step = 0; step < 10; ++step) {
    double slope_sum = 0, bias_sum = 0, labels = 0;
    for (int row = 0; row < 12; ++row) {
      const Sample sample((step * 12 + row) % 48);
      for (std::int64_t label = 0; label < (counts ? sample.labels : 1); ++label) {
        slope_sum += 2 * (slope * sample.x + bias - sample.y) * sample.x;
        bias_sum += 2 * (slope * sample.x + bias - sample.y);
        ++labels;
      }
    }
    slope_velocity = 0.9 * slope_velocity + slope_sum / labels;
    bias_velocity = 0.9 * bias_velocity + bias_sum / labels;
    slope -= rate * slope_velocity;
    bias -= rate * bias_velocity;
  }
  const Weights weights = weights_of(outcome);
  return std::hypot(weights.at("slope") - slope, weights.at("bias") - bias);
}

TEST_F(Library, training_equals_a_plain_loop) {
  for (const bool counts : {false, true}) {
    for (const char* microbatch : {"batch.microbatch=0", "batch.microbatch=1"}) {
      model_.counts = counts;
      const Outcome outcome = run({"data.shuffle=false", microbatch});
      EXPECT_LT(distance_from_plain_loop(outcome, counts), 1e-5) << microbatch;
      EXPECT_GT(distance_from_plain_loop(outcome, !counts), 1e-3);
    }
  }
  EXPECT_EQ(model_.releases, 4);
}

TEST_F(Library, outcome_has_the_evaluation_loss) {
  const Outcome outcome = run();
  const Weights weights = weights_of(outcome);
  double loss = 0;
  for (int i = 0; i < 7; ++i)
    loss += std::pow(weights.at("slope") * Sample(i).x + weights.at("bias") - Sample(i).y, 2) / 7;
  EXPECT_NEAR(outcome.metrics.at("loss"), loss, 1e-5);
  EXPECT_EQ(outcome.steps, kSteps);
  EXPECT_EQ(outcome.run_directory, "runs/external-1");
}

TEST_F(Library, run_without_evaluation_needs_no_samples_for_it) {
  data_.evaluation_samples = 0;
  const Outcome outcome = run({"eval.split=none"});
  EXPECT_EQ(outcome.steps, kSteps);
  EXPECT_TRUE(outcome.metrics.empty());
}

TEST_F(Library, split_communicators_train_at_once) {
  const bool odd = context_.rank() % 2 == 1;
  MPI_Comm half = MPI_COMM_NULL;
  MPI_Comm_split(MPI_COMM_WORLD, odd ? 1 : 0, 0, &half);
  Context context(half);
  MPI_Comm_free(&half);
  should_stop_ = [](std::int64_t) { return MPI_Barrier(MPI_COMM_WORLD) != MPI_SUCCESS; };
  const Outcome outcome =
      train(context, model_, with({"data.shuffle=false", odd ? "rate.peak=0.01" : "rate.peak=0.05"}));
  EXPECT_LT(distance_from_plain_loop(outcome, false, odd ? 0.01 : 0.05), 1e-5);
}

TEST_F(Library, hdf5_data_reaches_own_and_built_in_models) {
  options_.data = nullptr;
  std::vector<const char*> overrides{"data={files: [weather.h5], generate: weather}", "train.steps=2",
                                     "eval.microbatches=1"};
  std::int64_t rows = 0;
  model_.on_forward = [&](const lockstep_batch& batch) {
    ASSERT_EQ(batch.tensor_count, 2);
    EXPECT_STREQ(batch.tensors[0].name, "input");
    EXPECT_EQ(batch.tensors[0].ndim, 4);
    EXPECT_EQ(batch.tensors[1].dtype, LOCKSTEP_I32);
    EXPECT_LT(*static_cast<const std::uint32_t*>(batch.tensors[1].data), 4U);
    if (batch.training != 0) rows += batch.tensors[0].shape[0];
  };
  run(overrides);
  EXPECT_EQ(rows * context_.size(), 2 * kBatch);
  overrides.push_back("model.name=cnn");
  EXPECT_TRUE(train(context_, with(overrides)).metrics.contains("accuracy"));
}

TEST_F(Library, stop_on_one_rank_and_resume_is_exact) {
  const Weights unbroken = weights_of(run());
  options_.run_directory = "run";
  options_.resume = 1;
  should_stop_ = [&](std::int64_t steps) { return last_rank() && steps == 4; };
  const Outcome stopped = run();
  EXPECT_TRUE(stopped.stopped);
  EXPECT_EQ(stopped.steps, 5);
  EXPECT_NE(weights_of(stopped), unbroken);

  options_.config = nullptr;
  options_.config_file = "run/config.yaml";
  EXPECT_EQ(weights_of(run()), unbroken);
  model_.on_forward = [](const lockstep_batch&) { ADD_FAILURE() << "the run is finished"; };
  EXPECT_EQ(run().steps, kSteps);
}

/// Each signal's handler, and whether it is blocked.
std::vector<std::pair<void (*)(int), int>> signal_state() {
  sigset_t mask;
  pthread_sigmask(SIG_BLOCK, nullptr, &mask);
  std::vector<std::pair<void (*)(int), int>> state;
  for (int number = 1; number <= SIGRTMAX; ++number) {
    struct sigaction action = {};
    sigaction(number, nullptr, &action);
    state.emplace_back(action.sa_handler, sigismember(&mask, number));
  }
  return state;
}

TEST_F(Library, signals_are_handled_only_on_request) {
  sigset_t blocked;
  sigemptyset(&blocked);
  sigaddset(&blocked, SIGUSR1);
  pthread_sigmask(SIG_BLOCK, &blocked, nullptr);
  const auto before = signal_state();
  for (const bool handles : {false, true}) {
    options_.handle_signals = handles ? 1 : 0;
    should_stop_ = [&](std::int64_t) {
      EXPECT_EQ(signal_state() != before, handles);
      if (handles && last_rank()) std::raise(SIGUSR1);
      return false;
    };
    EXPECT_EQ(run().stopped, handles);
    EXPECT_EQ(signal_state(), before);
  }
  pthread_sigmask(SIG_UNBLOCK, &blocked, nullptr);
}

TEST_F(Library, quiet_prints_nothing) {
  for (const int quiet : {0, 1}) {
    options_.quiet = quiet;
    ::testing::internal::CaptureStdout();
    const Outcome outcome = run();
    EXPECT_EQ(::testing::internal::GetCapturedStdout().empty(), quiet != 0 || context_.rank() != 0);
    EXPECT_PRED2(contains, file_text(outcome.run_directory + "/metrics.jsonl"), "evaluation");
  }
}

TEST_F(Library, repeated_calls_leak_no_files_or_shared_memory) {
  const auto resources = [] {
    auto count = std::distance(std::filesystem::directory_iterator("/proc/self/fd"), {});
    std::ifstream maps("/proc/self/maps");
    for (std::string line; std::getline(maps, line);) count += contains(line, " rw-s ") ? 1 : 0;
    return count;
  };
  run();
  const auto before = resources();
  should_stop_ = [&](std::int64_t) { return resources() <= before; };
  EXPECT_FALSE(run().stopped);
  expect_error(LOCKSTEP_ERROR_DIVERGED, "", {"rate.peak=1e30"});
  EXPECT_LE(resources(), before);
}

TEST_F(Library, fields_beyond_struct_size_are_not_accessed) {
  lockstep_model model = model_.callbacks();
  model.struct_size = offsetof(lockstep_model, read);
  options_.model = &model;
  options_.struct_size = offsetof(lockstep_train_options, self);
  should_stop_ = [](std::int64_t) { return true; };
  lockstep_outcome outcome{.struct_size = offsetof(lockstep_outcome, run_directory)};
  EXPECT_EQ(lockstep_train(context_.get(), &options_, &outcome), LOCKSTEP_OK);
  EXPECT_EQ(outcome.steps, kSteps);
  EXPECT_EQ(outcome.run_directory, nullptr);
  EXPECT_EQ(model_.releases, 0);
}

}  // namespace
}  // namespace lockstep::api_test::training_test
