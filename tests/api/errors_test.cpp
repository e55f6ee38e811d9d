// An error of any rank is returned on all ranks, and the process can train again.
#include <chrono>
#include <csignal>
#include <thread>

#include "tests/api/fixture.h"
#include "tests/support/slow_machine.h"

namespace lockstep::api_test::errors_test {
namespace {

TEST_F(Library, exception_on_one_rank_saves_the_finished_steps) {
  const Weights unbroken = weights_of(run());
  options_.run_directory = "run";
  model_.on_forward = [&](const lockstep_batch& batch) {
    if (last_rank() && batch.position >= 3 * kBatch) throw Error(LOCKSTEP_ERROR_DATA, "bad sample");
  };
  expect_error(LOCKSTEP_ERROR_DATA, "bad sample");
  EXPECT_TRUE(context_.rank() != 0 || contains(file_text("run/outcome.json"), "bad sample"));
  model_.on_forward = [](const lockstep_batch& batch) {
    EXPECT_TRUE(batch.training == 0 || batch.position >= 3 * kBatch);
  };
  options_.resume = 1;
  EXPECT_EQ(weights_of(run()), unbroken);
}

TEST_F(Library, setup_error_of_one_rank_reaches_all) {
  options_.run_directory = "run";
  expect_error(LOCKSTEP_ERROR_CONFIG, "train.stepz", {last_rank() ? "train.stepz=3" : "train.steps=3"});
  EXPECT_FALSE(std::filesystem::exists("run"));
  const Weights first = weights_of(run());
  expect_error(LOCKSTEP_ERROR_CONFIG, "already contains a run");
  options_.run_directory = "other";
  EXPECT_EQ(weights_of(run()), first);
}

TEST_F(Library, invalid_specs_are_rejected) {
  model_.edit = [](lockstep_model_spec& spec) { spec.parameters = nullptr; };
  expect_error(LOCKSTEP_ERROR_CONFIG, "null pointer");
  model_.edit = [](lockstep_model_spec& spec) { spec.parameter_count = 0; };
  expect_error(LOCKSTEP_ERROR_CONFIG, "no trainable parameters");
  model_.edit = [](lockstep_model_spec&) { throw std::runtime_error("no licence"); };
  expect_error(LOCKSTEP_ERROR_INTERNAL, "no licence");
  model_ = Linear();
  model_.parameters[1].name = "slope";
  expect_error(LOCKSTEP_ERROR_CONFIG, "repeated");
  model_.parameters[1].name = last_rank() ? "offset" : "bias";
  if (context_.size() > 1) expect_error(LOCKSTEP_ERROR_CONFIG, "but rank 0 has 'bias'");
}

TEST_F(Library, invalid_options_are_rejected) {
  EXPECT_EQ(lockstep_train(nullptr, &options_, nullptr), LOCKSTEP_ERROR_CONFIG);
  EXPECT_EQ(lockstep_train(context_.get(), nullptr, nullptr), LOCKSTEP_ERROR_CONFIG);
  EXPECT_EQ(lockstep_train(context_.get(), &options_, nullptr), LOCKSTEP_ERROR_CONFIG);
  EXPECT_PRED2(contains, lockstep_error_message(), "model is NULL");
  EXPECT_THROW(Context{MPI_COMM_NULL}, Error);
  expect_error(LOCKSTEP_ERROR_CONFIG, "but a model was passed", {"model.name=cnn"});
  expect_error(LOCKSTEP_ERROR_CONFIG, "class_weights has no effect",
               {"loss.name=softmax_cross_entropy", "loss.softmax_cross_entropy.class_weights=[1, 2]"});
  expect_error(LOCKSTEP_ERROR_CONFIG, "an override is NULL", {nullptr});
  model_.on_forward = [&](const lockstep_batch&) { run(); };
  expect_error(LOCKSTEP_ERROR_BUSY, "already running");
  data_.struct_size = 0;
  expect_error(LOCKSTEP_ERROR_CONFIG, "struct_size");
  data_.struct_size = sizeof data_ - 1;
  expect_error(LOCKSTEP_ERROR_CONFIG, "struct_size");
  options_.resume = 1;
  expect_error(LOCKSTEP_ERROR_CONFIG, "needs a run directory");
  options_.config_file = "train.yaml";
  expect_error(LOCKSTEP_ERROR_CONFIG, "both config and config_file");
}

TEST_F(Library, timeout_returns_and_installs_no_signal_handler) {
  if (context_.size() == 1) return;
  should_stop_ = [&](std::int64_t steps) {
    if (last_rank() && steps == 1) eventually([] { return std::filesystem::exists("expired"); });
    return false;
  };
  expect_error(LOCKSTEP_ERROR_COMMUNICATION, "rank", {"run.deadline_s=2"});
  std::ofstream("expired") << "";
  for (int number = SIGRTMIN; number <= SIGRTMAX; ++number) EXPECT_EQ(std::signal(number, SIG_DFL), SIG_DFL);
}

TEST_F(Library, lost_lock_returns_without_saving) {
  options_.run_directory = "run";
  should_stop_ = [&](std::int64_t steps) {
    if (context_.rank() == 0 && steps == 1) {  // as another job takes over
      std::ofstream("claim") << "\n";
      std::filesystem::rename("claim", "run/.claim");
    }
    std::this_thread::sleep_for(std::chrono::milliseconds(100));
    return false;
  };
  expect_error(LOCKSTEP_ERROR_BUSY, "taken over", {"train.steps=9000"});
  EXPECT_FALSE(std::filesystem::exists("run/checkpoints"));
  EXPECT_PRED2(contains, file_text("run/outcome.json"), "running");
}

}  // namespace
}  // namespace lockstep::api_test::errors_test
