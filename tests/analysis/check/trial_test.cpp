// The settings of a trial that no run on a CPU shows. tests/torch/test_check.py runs whole checks.
#include "analysis/check/trial.h"

#include <gtest/gtest.h>

#include "trainer/builtin/config_schema.h"

namespace lockstep::check::trial_test {
namespace {

TEST(TrialConfig, no_launch_chooses_its_gpu_kernels_by_timing) {
  const Config config =
      Config::parse("model: mlp", "a test", {"batch.global=8", "train.steps=9"}, trainer::config_schema());
  ASSERT_TRUE(config.part("device", "cuda").boolean("tune"));
  EXPECT_FALSE(trial_config(config, 2).part("device", "cuda").boolean("tune"));
}

}  // namespace
}  // namespace lockstep::check::trial_test
