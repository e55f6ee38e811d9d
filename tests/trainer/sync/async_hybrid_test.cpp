// Whole runs of asynchronous groups. Their results depend on timing, so they are compared with their replays.
#include <gtest/gtest.h>

#include <atomic>
#include <filesystem>
#include <fstream>
#include <map>
#include <mutex>
#include <numeric>
#include <regex>

#include "job/files/manifest.h"
#include "tests/models/needs_cpu_backend.h"
#include "tests/support/plain_workload.h"
#include "tests/support/thread_world.h"
#include "tests/trainer/custom/two_heads.h"
#include "tests/trainer/recorded_run.h"
#include "tests/trainer/sync/rule_runs.h"
#include "trainer/checkpoint/checkpoint.h"
#include "trainer/checkpoint/state_file.h"
#include "trainer/setup/parts.h"
#include "trainer/setup/replay.h"
#include "trainer/setup/schema.h"

namespace lockstep::trainer::async_hybrid_test {
namespace {

Overrides with(Overrides settings, const Overrides& more = {}) {
  settings.insert(settings.begin(), {"sync.name=hybrid", "sync.hybrid.asynchronous=true"});
  settings.insert(settings.end(), more.begin(), more.end());
  return settings;
}

class AsyncGroups : public testing::TestWithParam<Overrides> {
 protected:
  AsyncGroups() { write_tiny_images(scratch_.file("images.h5")); }
  Outcome run(const char* name, int ranks, const Overrides& settings, int stop_after = 0) {
    return run_part(scratch_.path(), scratch_.file(name), with(settings), stop_after, true, ranks);
  }
  /// With the choices of the original, which TrainingJob applies.
  [[nodiscard]] Config replay_config(const Overrides& settings) const {
    const Config config = tiny_config(scratch_.path(), "images", with(settings, {replay_}));
    const auto world = comm::make_self_world();
    comm::Control control(host_collectives(config, *world));
    return with_replayed_choices(config, "", control);
  }
  std::uint64_t replayed_hash(const Overrides& settings, int ranks) {
    const ScratchDirectory directory;
    return run_tiny(replay_config(settings), ranks, {.run_directory = directory.path()}).end.parameter_hash;
  }
  void expect_error(int ranks, const Overrides& settings, Fault fault, const char* words) {
    try {
      std::filesystem::remove_all(scratch_.file("failed"));
      run("failed", ranks, settings);
      ADD_FAILURE() << words;
    } catch (const Error& error) {
      EXPECT_EQ(error.fault(), fault);
      EXPECT_NE(std::string(error.what()).find(words), std::string::npos) << error.what();
    }
  }

  ScratchDirectory scratch_;
  std::string replay_ = "sync.hybrid.replay=" + scratch_.file("run");
};

TEST_P(AsyncGroups, learn_and_after_a_resume_equal_their_uninterrupted_replay) {
  const Overrides settings =
      with({"train.steps=60", "eval.every_steps=25", "compress.min_elements=0", "compress.exact_steps=0"},
           GetParam());
  const Outcome stopped = run("run", 4, settings, 3);
  EXPECT_EQ(stopped.exit_code, 75);
  EXPECT_LT(stopped.end.steps, 25);
  const Outcome whole = run("run", 4, with(settings, {"debug.straggler_rank=1", "debug.straggler_factor=3"}));
  EXPECT_GT(whole.evaluation.values.front().second, 0.7);
  const Outcome replay = run("replay", 4, with(settings, {replay_}));
  EXPECT_EQ(replay.end.parameter_hash, whole.end.parameter_hash);
  EXPECT_EQ(replay.end.state_hash, whole.end.state_hash);
  EXPECT_EQ(replay.end.staleness, whole.end.staleness);
  EXPECT_EQ(replay.evaluation.values, whole.evaluation.values);
}

INSTANTIATE_TEST_SUITE_P(Settings, AsyncGroups,
                         testing::Values(Overrides{"sync.hybrid.groups=4", "compress.name=bf16",
                                                   "sync.hybrid.momentum=0.8", "optimizer.sgd.momentum=0"},
                                         Overrides{"sync.hybrid.groups=3", "compress.name=int8",
                                                   "optimizer.name=adamw", "train.ema=0.5"},
                                         Overrides{"sync.hybrid.servers=1", "compress.name=topk",
                                                   "sync.period=2"},
                                         Overrides{"sync.hybrid.sizes=[1,3]", "optimizer.shard=true",
                                                   "optimizer.name=adamw", "sync.period=3"}));

TEST_F(AsyncGroups, one_group_is_bulk_synchronous_training) {
  EXPECT_EQ(train_once("images", with({"sync.hybrid.groups=1"}), 3), train_once("images", {}, 3));
  EXPECT_LT(distance(with({"sync.hybrid.groups=1", "sync.hybrid.servers=2"}), {}, 5), 1e-6);
  EXPECT_GT(distance(with({"sync.hybrid.groups=2", "sync.hybrid.servers=2"}), {}, 5), 1e-4);
}

TEST_F(AsyncGroups, one_group_can_be_replayed) {
  const Outcome original = run("run", 2, {"sync.hybrid.groups=1"});
  EXPECT_EQ(run("replay", 2, {"sync.hybrid.groups=1", replay_}).end.parameter_hash,
            original.end.parameter_hash);
}

TEST_F(AsyncGroups, a_replay_repeats_the_automatic_choices_also_without_them_in_the_log) {
  const Overrides automatic{"compress.name=auto",         "compress.min_elements=0", "allreduce.name=auto",
                            "allreduce.auto.cache=false", "sync.hybrid.sizes=[3,2]", "train.steps=7"};
  // A resumed run keeps these, which a new benchmark could not be relied on to choose.
  run("run", 5,
      with(automatic, {"compress.name=int8", "allreduce.auto.schedule=ring:segment=65536",
                       "allreduce.auto.bucket_mib=0.001", "train.steps=3"}));
  const std::uint64_t original = run("run", 5, automatic).end.parameter_hash;
  EXPECT_EQ(replayed_hash(automatic, 5), original);
  EXPECT_NE(replayed_hash(with(automatic, {"compress.name=bf16"}), 5), original) << "a named one is kept";

  const std::uint64_t logged = replay_config(automatic).fingerprint();
  const std::string log = scratch_.file("run/arrivals.jsonl");
  std::string text;
  std::getline(std::ifstream(log), text, '\0');
  const std::string released = std::regex_replace(text, std::regex(R"(,"choices":\{[^}]*\})"), "");
  ASSERT_NE(released, text);
  std::ofstream(log) << released;
  EXPECT_EQ(replay_config(automatic).fingerprint(), logged);
}

TEST_F(AsyncGroups, a_replay_of_an_extended_run_has_its_compression_warm_up) {
  const Overrides settings{"compress.name=topk", "compress.min_elements=0", "train.steps=23"};
  run("run", 2, with(settings, {"train.steps=5"}));
  const std::uint64_t original = run("run", 2, settings).end.parameter_hash;
  EXPECT_EQ(replayed_hash(settings, 2), original);
  EXPECT_NE(replayed_hash(with(settings, {"compress.exact_steps=4"}), 2), original);
}

TEST_F(AsyncGroups, a_replay_has_the_threads_of_the_original_unless_they_are_set) {
  LOCKSTEP_NEEDS_CPU_BACKEND();
  run("run", 2, {"device=cpu", "device.cpu.threads=2", "train.steps=1"});
  EXPECT_EQ(replay_config({"device=cpu"}).part("device").integer("threads"), 2);
  EXPECT_EQ(replay_config({"device=cpu", "device.cpu.threads=3"}).part("device").integer("threads"), 3);
}

TEST_F(AsyncGroups, the_histogram_counts_every_update_within_the_bound) {
  const auto histogram =
      run("run", 4, {"sync.hybrid={groups: 4, staleness: 3}", "train.steps=20"}).end.staleness;
  EXPECT_EQ(histogram.size(), 4U);
  EXPECT_EQ(std::reduce(histogram.begin(), histogram.end()), 4 * 20);
}

TEST_F(AsyncGroups, the_groups_share_a_period_that_a_barrier_cuts_short) {
  const auto histogram =
      run("run", 4, {"sync.hybrid.groups=4", "sync.period=100", "eval.every_steps=2"}).end.staleness;
  EXPECT_EQ(std::reduce(histogram.begin(), histogram.end()), 4 * 3);
}

/// Counts how often training reads each sample in each epoch.
class CountingSource final : public data::IndexedSource {
 public:
  CountingSource() : IndexedSource(TwoInputs(42).spec()) {}
  void read(const data::Pick& pick, const data::LoaderOptions& options,
            std::span<std::byte* const> tensors) const override {
    TwoInputs(42).read(pick, options, tensors);
    const std::scoped_lock lock(mutex);
    for (const std::int64_t sample : pick.samples) ++reads[{pick.epoch, sample}];
  }
  mutable std::mutex mutex;
  mutable std::map<std::pair<std::int64_t, std::int64_t>, int> reads;
};

TEST_F(AsyncGroups, unequal_groups_read_each_sample_once_per_epoch) {
  const Config config = Config::parse(
      "{device: reference, batch: {global: 14, microbatch: 2}, train: {epochs: 9}, eval: {every_steps: 7}}",
      "test", with({"sync.period=2"}), trainer_schema());
  const CountingSource training;
  const TwoInputs evaluation(4);
  comm::run_ranks_as_threads(3, [&](comm::World& world) {
    const auto module = [](const models::ModuleOptions& options) {
      return std::make_unique<TwoHeads>(options);
    };
    EXPECT_EQ(train(config, world, make_workload(module, training, evaluation), *make_silent_log(),
                    {.run_directory = scratch_.path()})
                  .end.steps,
              27);
  });
  for (std::int64_t epoch = 2; epoch < 9;
       ++epoch)  // loaders prefetch from the first ones before training starts
    for (std::int64_t sample = 0; sample < 42; ++sample) EXPECT_EQ((training.reads[{epoch, sample}]), 1);
}

/// The checkpoint is after step 7, the first of epoch 2, and the groups have used 4 more samples.
TEST_F(AsyncGroups, no_resume_repeats_the_samples_beyond_a_barrier) {
  const auto samples_of_epoch_2 = [](const std::string& directory, int ranks, const Overrides& settings) {
    const Config config =
        Config::parse("{device: reference, batch: {global: 14, microbatch: 2}, train: {steps: 9}}", "test",
                      with(settings), trainer_schema());
    const CountingSource training;
    const TwoInputs evaluation(4);
    comm::run_ranks_as_threads(ranks, [&](comm::World& world) {
      const auto module = [](const models::ModuleOptions& options) {
        return std::make_unique<TwoHeads>(options);
      };
      static_cast<void>(train(config, world, make_workload(module, training, evaluation), *make_silent_log(),
                              {.run_directory = directory, .resume = true}));
    });
    return std::ranges::count_if(training.reads, [](const auto& read) { return read.first.first == 2; });
  };
  const ScratchDirectory original;
  samples_of_epoch_2(original.path(), 3, {"train.steps=7"});
  StateMap later;
  StateWriter(later).integer("sync/ahead", 2);
  add_to_checkpoint(original.path(), 7, later);
  const auto resume = [&](const ScratchDirectory& copy, int ranks, const std::string& setting) {
    using Copy = std::filesystem::copy_options;
    std::filesystem::copy(original.file("checkpoints"), copy.file("checkpoints"),
                          Copy::recursive | Copy::copy_symlinks);
    return samples_of_epoch_2(copy.path(), ranks, {setting});
  };
  EXPECT_EQ(resume(ScratchDirectory(), 1, "sync.period=1"), 14);
  EXPECT_EQ(resume(ScratchDirectory(), 3, "sync.name=bulk"), 14);
  EXPECT_EQ(resume(ScratchDirectory(), 2, "sync.hybrid.asynchronous=false"), 14);
  // Asynchronous groups start within the step, which their loaders have prefetched.
  for (const auto& [microbatch, first] : {std::pair(2, 7 * 7 + 2), std::pair(7, 7 * 2 + 1)}) {
    const ScratchDirectory copy;
    resume(copy, 2, "batch.microbatch=" + std::to_string(microbatch));
    std::string arrivals;
    std::getline(std::ifstream(copy.file("arrivals.jsonl")), arrivals, '\0');
    const auto has_ticket = [&](int at) {
      return arrivals.find("\"first\":" + std::to_string(at) + ",") != std::string::npos;
    };
    EXPECT_TRUE(has_ticket(first) && !has_ticket(first - 1) && !has_ticket(first - 2)) << arrivals;
  }
}

TEST_F(AsyncGroups, resume_with_other_ranks_groups_and_rules) {
  int steps = 0;
  for (const auto& [ranks, setting] :
       std::vector<std::pair<int, std::string>>{{4, "sync.hybrid.servers=2"},
                                                {4, "sync.hybrid.groups=2"},
                                                {4, "sync.hybrid.asynchronous=false"},
                                                {4, "sync.hybrid.groups=3"},
                                                {3, "sync.hybrid.sizes=[2,2]"},
                                                {1, "sync.hybrid.servers=1"},
                                                {2, "sync.name=bulk"},
                                                {5, "optimizer.rates=[\"*1*=0\"]"}}) {
    const Outcome outcome =
        run("run", ranks, {setting, "optimizer.name=adamw", "train.steps=" + std::to_string(steps += 5)});
    EXPECT_EQ(outcome.end.steps, steps) << setting;
    EXPECT_LT(outcome.last_loss, 3) << setting;
  }
}

TEST_F(AsyncGroups, the_members_of_a_new_group_resume_with_one_optimizer_state) {
  for (const char* mode : {"sync.hybrid.asynchronous=true", "sync.hybrid.asynchronous=false"}) {
    run(mode, 4, {mode, "sync.hybrid.groups=4"});
    run(mode, 4, {mode, "sync.hybrid.groups=2", "train.steps=8"});
    const std::string place = scratch_.file(mode) + "/checkpoints/latest/";
    const auto momentum = [&](int rank) {
      return below(read_state_file(place + rank_file(complete_manifest(place).writer_of(rank))),
                   "replica/optimizer/");
    };
    EXPECT_EQ(momentum(0), momentum(1)) << mode;
    EXPECT_NE(momentum(0), momentum(2)) << mode;
  }
}

TEST_F(AsyncGroups, a_signal_to_a_group_member_or_a_server_stops_all_ranks) {
  for (const char* layout : {"sync.hybrid.sizes=[1,2]", "sync.hybrid.servers=1"}) {
    const ScratchDirectory directory;
    expect_all_stop_with_one(tiny_config(scratch_.path(), "images", with({layout, "train.steps=500"})),
                             directory.path(), 3);
  }
}

TEST_F(AsyncGroups, nan_is_reported_or_skipped) {
  write_tiny_images(scratch_.file("images.h5"), 13);
  expect_error(3, {"data.shuffle=false"}, Fault::diverged, "samples 12, 13");
  const Outcome skipped = run("run", 3, {"train.on_nonfinite=skip", "train.steps=12"});
  EXPECT_EQ(run("replay", 3, {"train.on_nonfinite=skip", "train.steps=12", replay_}).end.parameter_hash,
            skipped.end.parameter_hash);
}

TEST_F(AsyncGroups, a_replay_that_does_not_fit_says_so) {
  expect_error(2, {replay_}, Fault::config, "cannot read sync.hybrid.replay");
  run("run", 2, {});
  expect_error(3, {replay_}, Fault::config, "its groups have [4,4] microbatches");
  expect_error(2, {replay_, "eval.every_steps=2"}, Fault::config, "cannot pause at step 2");
  Recorded record;
  run_recorded(scratch_.path(), with({replay_, "rate.peak=0.01", "train.steps=8"}), 2,
               {.run_directory = scratch_.path()}, record);
  EXPECT_TRUE(record.noted("the replay differs from the original at step 6"));
  EXPECT_TRUE(record.noted("no barrier after step 6"));
}

TEST_F(AsyncGroups, impossible_settings_are_rejected) {
  expect_error(4, {"sync.hybrid={groups: 4, staleness: 2}"}, Fault::config, "at least 3");
  expect_error(2, {"sync.hybrid.servers=2"}, Fault::config, "would train");
  expect_error(3, {"sync.hybrid.sizes=[2,2]"}, Fault::config, "cannot form");
  expect_error(2, {"sync.hybrid.asynchronous=false", "sync.hybrid.servers=1"}, Fault::config,
               "need asynchronous");
}

}  // namespace
}  // namespace lockstep::trainer::async_hybrid_test
