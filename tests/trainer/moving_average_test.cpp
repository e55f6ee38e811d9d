// train.ema: what is averaged, its warm-up, and switching it on later.
#include "tests/trainer/saved_runs.h"

namespace lockstep::trainer::moving_average_test {
namespace {

class Ema : public SavedRuns {
 protected:
  /// Switches the average on after two steps, then follows it step by step.
  void expect_decays(const Overrides& ema, const std::vector<float>& decays) {
    int steps = 2;
    run("r", 2, {"train.steps=2"});
    std::vector<float> expected = floats("r");
    for (const float decay : decays) {
      run("r", 2, ema + Overrides{"train.steps=" + std::to_string(++steps)});
      const std::vector<float> now = floats("r");
      for (std::size_t i = 0; i < now.size(); ++i) expected[i] = decay * expected[i] + (1 - decay) * now[i];
      EXPECT_LT(distance(floats("r", "average/"), expected), 1e-6);
      EXPECT_GT(distance(now, expected), 1e-4);
    }
  }
};

TEST_F(Ema, averages_the_weights_from_where_it_is_switched_on) {
  expect_decays({"train.ema=0.75"}, {0.75f, 0.75f});
}

TEST_F(Ema, warm_up_raises_the_decay_to_its_setting) {
  expect_decays({"train.ema=0.2", "train.ema_warmup=true"}, {0.1f, 2.0f / 11, 0.2f});
}

/// With a momentum of 1, one step leaves the statistics of its batch, here of the whole set.
TEST_F(Ema, batch_norm_statistics_are_those_of_the_averaged_weights) {
  const Overrides base{"model.layers.list=[conv 2, norm name=n momentum=1, relu, flatten, linear]",
                       "batch={global: 96, microbatch: 32}", "data.shuffle=false", "rate.peak=0.3"};
  for (const std::string rule : {"bulk", "local_sgd"}) {
    const Outcome averaged = run(rule, 3, base + Overrides{"train.ema=0.8", "sync=" + rule});
    const Outcome measured =
        run(rule + " again", 1,
            base + Overrides{"init.weights=" + path(rule), "train.steps=1", "rate.peak=1e-20"});
    const std::vector<float> expected = floats(rule + " again", "model/state/");
    EXPECT_LT(distance(floats(rule, "average/n.running"), expected), 1e-5);
    EXPECT_GT(distance(floats(rule, "model/state/"), expected), 1e-2);
    EXPECT_NEAR(averaged.evaluation.values.back().second, measured.evaluation.values.back().second, 1e-5);
  }
}

TEST_F(Ema, warns_where_the_initial_weights_dominate) {
  run("long memory", 1, {"train.ema=0.99"});
  EXPECT_TRUE(noted("initial weights still make up 94 %"));
  run("warm-up", 1, {"train.ema=0.99", "train.ema_warmup=true"});
  EXPECT_FALSE(noted("initial weights"));
  run("short memory", 1, {"train.ema=0.5"});
  EXPECT_FALSE(noted("initial weights"));
}

}  // namespace
}  // namespace lockstep::trainer::moving_average_test
