// A failed transfer never reaches the update: whichever transfer of a run fails, the checkpoint that one rank
// then saves resumes to the result of the undisturbed run.
#include <gtest/gtest.h>

#include <algorithm>
#include <atomic>
#include <filesystem>
#include <thread>

#include "core/error.h"
#include "job/files/rescue_token.h"
#include "tests/support/thread_world.h"
#include "tests/trainer/checkpoint/outage.h"
#include "tests/trainer/recorded_run.h"
#include "trainer/checkpoint/checkpoint_folder.h"
#include "trainer/run/checkpointer.h"
#include "trainer/setup/parts.h"

namespace lockstep::trainer::rescue_test {
namespace {

constexpr int kRanks = 3;

class Rescue : public testing::Test {
 protected:
  Rescue() { write_tiny_images(data_.path() + "/images.h5"); }

  [[nodiscard]] Config config(Overrides more = {}) const {
    more.insert(more.end(), {"train.steps=5", "batch.global=12", "allreduce.name=ring",
                             "optimizer.name=adamw", "train.ema=0.5", "eval.microbatches=1"});
    return tiny_config(data_.path(), "images", more);
  }
  /// Returns the last step that any rank completed.
  static std::int64_t train_with(Outage& outage, const Config& config, const std::string& directory,
                                 bool asked_to_stop = false) {
    std::vector<std::int64_t> done(kRanks);
    Recorded record;
    record.on_step = [&](int rank, std::int64_t step) {
      done[static_cast<std::size_t>(rank)] = step;
      if (rank == outage.rank) outage.counting = true;
    };
    const auto stop = [&] { return std::string(asked_to_stop && outage.counting ? "SIGUSR1" : ""); };
    try {
      comm::run_ranks_as_threads(kRanks, [&](comm::World& threads) {
        FailingWorld world(threads, outage);
        RecordingLog log(record, world.rank());
        static_cast<void>(train(config, world, log, {.run_directory = directory, .asked_to_stop = stop}));
      });
      EXPECT_FALSE(outage.transfer >= 0 && outage.transfer < outage.transfers)
          << "the failure went unnoticed";
    } catch (const Error& error) {
      EXPECT_EQ(error.fault(), Fault::communication) << error.what();
    }
    return std::ranges::max(done);
  }

  void fail_each_transfer(bool asked_to_stop, int stride = 1) const {
    const ScratchDirectory calm;
    const Outcome expected = run_tiny(config(), kRanks, {.run_directory = calm.path()});
    ASSERT_NE(expected.end.state_hash, 0U) << "the model must have batch norm";
    for (int transfer = 0;; transfer += stride) {
      SCOPED_TRACE(transfer);
      const ScratchDirectory run;
      Outage outage{.rank = transfer % kRanks, .transfer = transfer};
      const std::int64_t done = train_with(outage, config(), run.path(), asked_to_stop);
      ASSERT_GE(newest_step(checkpoints_of(run.path())).value_or(0), std::max<std::int64_t>(1, done - 1));
      const Outcome resumed = run_tiny(config(), kRanks, {.run_directory = run.path(), .resume = true});
      ASSERT_EQ(resumed.end.parameter_hash, expected.end.parameter_hash);
      ASSERT_EQ(resumed.end.state_hash, expected.end.state_hash);
      ASSERT_EQ(resumed.evaluation.values, expected.evaluation.values);
      if (outage.transfers > transfer) continue;
      ASSERT_GT(transfer, 10);
      break;
    }
  }

 private:
  ScratchDirectory data_;
};

/// The stride is coprime to the number of ranks, so that each of them fails.
TEST_F(Rescue, every_seventh_failed_transfer_costs_at_most_one_step_and_no_bits) {
  fail_each_transfer(false, 7);
}

TEST_F(Rescue, any_failed_transfer_costs_at_most_one_step_and_no_bits) { fail_each_transfer(false); }

TEST_F(Rescue, the_same_holds_while_the_run_is_stopping) { fail_each_transfer(true); }

TEST_F(Rescue, nothing_is_saved_from_a_shard_or_if_the_resume_must_be_exact) {
  const std::string exact = "checkpoint.exact_resume=true";
  const std::vector<std::pair<Overrides, bool>> cases{{{"optimizer.shard=true"}, false},
                                                      {{"compress.name=topk", exact}, false},
                                                      {{"sync.name=delayed", exact}, false},
                                                      {{"compress.name=topk"}, true},
                                                      {{exact}, true}};
  for (const auto& [settings, saves] : cases) {
    const ScratchDirectory run;
    Outage outage{.rank = 1, .transfer = 2};
    EXPECT_GE(train_with(outage, config(settings), run.path()), 1) << settings.front();
    EXPECT_EQ(newest_step(checkpoints_of(run.path())).has_value(), saves) << settings.front();
  }
}

TEST_F(Rescue, one_rank_saves_a_second_after_a_failure_and_none_of_an_earlier_launch) {
  for (const int failures : {0, 1, 5}) {
    const ScratchDirectory run;
    std::atomic<int> attempts = 0, hand_overs = 0;
    const std::function<bool()> save = [&] {
      std::this_thread::sleep_for(std::chrono::milliseconds(50));
      return ++attempts > failures;
    };
    comm::run_ranks_as_threads(5, [&](comm::World& world) {
      comm::Control control(host_collectives(config(), world));
      const RescueToken earlier(run.path(), control);
      if (world.rank() == 0) remove_rescue_tokens(run.path());
      const RescueToken token(run.path(), control);
      earlier.rescue({save, nullptr, 60, 60});
      token.rescue({world.rank() == 0 ? nullptr : save, [&] { ++hand_overs; }, 60, 60});
      EXPECT_EQ(attempts, failures == 0 ? 1 : 2) << "every rank waits for the save";
      RescueToken(run.path(), control).rescue({nullptr, [] {}, 0.01, 60});  // nobody can save
    });
    EXPECT_GT(hand_overs, 0);
    EXPECT_TRUE(std::filesystem::is_empty(run.path()));
  }
}

TEST_F(Rescue, a_slow_save_is_not_repeated) {
  const ScratchDirectory run;
  std::atomic<int> saves = 0;
  const auto save = [&] {
    std::this_thread::sleep_for(std::chrono::seconds(3));
    return ++saves > 0;
  };
  comm::run_ranks_as_threads(2, [&](comm::World& world) {
    comm::Control control(host_collectives(config(), world));
    RescueToken(run.path(), control).rescue({save, nullptr, 2, 2});
    EXPECT_EQ(saves, 1);
  });
}

TEST(CheckpointInterval, follows_the_save_time_where_no_survivor_can_save) {
  EXPECT_DOUBLE_EQ(checkpoint_interval_s(600, 0.01, true), 30);
  EXPECT_DOUBLE_EQ(checkpoint_interval_s(600, 2, true), 200);
  EXPECT_DOUBLE_EQ(checkpoint_interval_s(600, 20, true), 600);
  EXPECT_DOUBLE_EQ(checkpoint_interval_s(600, 60, true), 1200);
  EXPECT_DOUBLE_EQ(checkpoint_interval_s(600, 2, false), 600);
}

}  // namespace
}  // namespace lockstep::trainer::rescue_test
