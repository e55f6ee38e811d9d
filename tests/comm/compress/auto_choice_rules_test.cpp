// Single rules of AutoChoice, on given steps and probes.
#include <gtest/gtest.h>

#include "comm/compress/auto/auto_choice.h"

namespace lockstep::comm::auto_choice_rules_test {
namespace {

/// Steps without overlap on a link without latency, whose probes take all the bytes.
struct Scripted {
  AutoChoice choice;
  std::vector<LevelCost> levels{{1}, {0.25}, {0.125}};

  AutoDecision steps(int count, double wait_s, double compute_s = 1) {
    for (int step = 0; step < count; ++step) choice.add(StepTime{compute_s + wait_s, wait_s});
    return choice.decide(levels);
  }
  Scripted& probe(double transfer_s) {
    choice.add(LinkProbe{1e-6, transfer_s, transfer_s / 2});
    return *this;
  }
};

TEST(AutoChoiceRules, a_small_gain_needs_two_probes_and_five_steps) {
  Scripted run;
  EXPECT_EQ(run.steps(1, 0.1).parts, 0);
  for (int step = 2; step < 5; ++step) EXPECT_EQ(run.probe(0.1).steps(1, 0.1).level, 0U) << step;
  EXPECT_EQ(run.probe(0.1).steps(1, 0.1).level, 1U);
}

TEST(AutoChoiceRules, asks_again_only_for_a_probe_that_is_lost) {
  Scripted run;
  EXPECT_GT(run.steps(1, 0.1).probe_share, 0);
  EXPECT_EQ(run.steps(8, 0.1).probe_share, 0);
  EXPECT_GT(run.steps(32, 0.1).probe_share, 0);
}

TEST(AutoChoiceRules, a_refuted_gain_causes_no_further_early_probe) {
  Scripted run;
  run.steps(5, 0.1);
  EXPECT_GT(run.probe(0.1).steps(1, 0.1).probe_share, 0);
  EXPECT_TRUE(run.probe(0.04).steps(1, 0.1).is_steady);
  EXPECT_EQ(run.steps(16, 0.1, 0.3).probe_share, 0);
  EXPECT_GT(run.steps(132, 0.1, 0.3).probe_share, 0);
}

TEST(AutoChoiceRules, a_gain_that_a_slow_start_has_refuted_is_probed_again) {
  Scripted run;
  run.steps(5, 0.1);
  EXPECT_GT(run.probe(0.1).steps(1, 0.1).probe_share, 0);
  EXPECT_TRUE(run.probe(0.04).steps(1, 0.1).is_steady);
  EXPECT_GT(run.steps(16, 0.1, 0.1).probe_share, 0);
}

TEST(AutoChoiceRules, one_slow_step_does_not_undo_a_move) {
  Scripted run;
  run.steps(1, 1);
  const std::string note = "compress.name=auto selects int4: the wait per step was 1000.0 ms with none";
  EXPECT_EQ(run.probe(1).steps(1, 1).note, note);
  EXPECT_EQ(run.steps(0, 0).note, note);
  EXPECT_EQ(run.steps(1, 5).level, 2U);
  EXPECT_EQ(run.steps(4, 0.125).note, note + ", and is 125.0 ms, in addition to 1000.0 ms of other work");
}

TEST(AutoChoiceRules, a_first_step_without_its_computation_does_not_flatter_the_exact_level) {
  for (const bool is_whole : {false, true}) {
    Scripted run;
    run.choice.add(StepTime{.step_s = 0.5, .wait_s = 0.5, .is_whole = is_whole});
    run.steps(1, 0.5);
    ASSERT_EQ(run.probe(0.5).steps(1, 0.5).level, 2U);
    EXPECT_EQ(run.steps(5, 0.0625).level, is_whole ? 0U : 2U);
  }
}

TEST(AutoChoiceRules, reports_only_what_it_has_measured) {
  Scripted run;
  EXPECT_EQ(run.steps(0, 0).note, "");
  EXPECT_EQ(
      run.steps(5, 0.001).note,
      "compress.name=auto selects none: the wait per step is 1.0 ms, in addition to 1000.0 ms of other work");
}

TEST(AutoChoiceRules, does_not_return_to_a_level_that_is_no_longer_allowed) {
  Scripted run{AutoChoice(2)};
  run.steps(5, 0.001);
  run.probe(0.008).steps(1, 0.001);
  ASSERT_EQ(run.probe(0.008).steps(1, 0.001).level, 0U);
  run.levels.pop_back();
  EXPECT_EQ(run.steps(5, 1).level, 0U);
}

TEST(AutoChoiceRules, leaves_a_level_that_is_no_longer_allowed) {
  AutoChoice choice(3);
  choice.add(StepTime{1, 0.5});
  EXPECT_EQ(choice.decide({{1}, {0.25}, {0.125}}).level, 2U);
}

}  // namespace
}  // namespace lockstep::comm::auto_choice_rules_test
