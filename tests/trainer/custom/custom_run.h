// Trains a caller's Module on TwoInputs, with ranks as threads.
#pragma once

#include <gtest/gtest.h>

#include <atomic>
#include <filesystem>
#include <map>
#include <string>
#include <vector>

#include "tests/support/plain_workload.h"
#include "tests/support/scratch_directory.h"
#include "tests/support/thread_world.h"
#include "tests/trainer/custom/two_heads.h"
#include "trainer/run/training.h"
#include "trainer/setup/schema.h"

namespace lockstep::trainer {

/// A learning rate that is 0 in f32.
inline constexpr const char* kNoUpdate = "rate.peak=1e-60";

class CustomRun : public ::testing::Test {
 protected:
  /// Resumes the run `name` if it exists. Stops as on a signal after about `stop_after` steps.
  Outcome run(const std::string& name, int ranks, const std::vector<std::string>& overrides = {},
              int stop_after = 1000) {
    const Config config = Config::parse(
        "{device: reference, batch: {global: 48, microbatch: 4}, train: {steps: 10}, rate: {peak: 0.2}}",
        "test", overrides, trainer_schema());
    std::filesystem::create_directories(scratch_.file(name));
    Outcome outcome;
    comm::run_ranks_as_threads(ranks, [&](comm::World& world) {
      const auto log = world.rank() == 0 ? make_run_log(scratch_.file(name), 100) : make_silent_log();
      std::atomic<int> polls = 0;
      const auto signal = [&] { return ++polls > stop_after ? "SIGUSR1" : ""; };
      const Outcome own =
          train(config, world, make_workload(module_, training_, evaluation_), *log,
                {.run_directory = scratch_.file(name), .resume = true, .asked_to_stop = signal});
      if (world.rank() == 0) outcome = own;
    });
    return outcome;
  }

  static double result(const Outcome& outcome, const std::string& name) {
    return std::map(outcome.evaluation.values.begin(), outcome.evaluation.values.end()).at(name);
  }

  /// The values of tests/peers/two_heads.py (PyTorch 2.16, float64) after 10 full-batch steps.
  static void expect_pytorch(const Outcome& outcome) {
    EXPECT_NEAR(outcome.last_loss, 0.8323839, 1e-5);
    EXPECT_NEAR(result(outcome, "kind/loss"), 0.6993850, 1e-5);
    EXPECT_NEAR(result(outcome, "size/loss"), 0.1968421, 1e-5);
    EXPECT_NEAR(result(outcome, "loss"), 0.7485956, 1e-5);
    EXPECT_EQ(result(outcome, "kind/correct"), 29);
  }

  ScratchDirectory scratch_;
  TwoInputs training_{48}, evaluation_{48};
  models::ModuleFactory module_ = [](const models::ModuleOptions& options) {
    return std::make_unique<TwoHeads>(options);
  };
};

}  // namespace lockstep::trainer
