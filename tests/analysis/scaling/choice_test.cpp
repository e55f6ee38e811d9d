// The rules of `lockstep scale --choose`, on trainings that follow a formula.
#include "analysis/scaling/choice.h"

#include <gtest/gtest.h>

#include <cmath>
#include <random>

#include "analysis/scaling/study_figures.h"
#include "analysis/scaling/study_report.h"
#include "tests/analysis/scaling/made_study.h"

namespace lockstep::scaling {
namespace {

using Settings = std::vector<std::string>;

/// A setting with its step time, and the gap that it adds to the loss with each seed.
struct MadeRung {
  std::string name;
  double step_ms = 100;
  std::vector<double> gaps = {0, 0, 0, 0, 0};
};

/// The loss falls to `level` in 100 steps.
std::vector<TimedValue> made_curve(double step_ms, double level, int steps = 100) {
  std::vector<TimedValue> curve;
  for (int step = 1; step <= steps; ++step)
    curve.push_back({step * step_ms / 1e3, level + (100 - step) / 80.0, step});
  return curve;
}

struct MadeChoice {
  Study study;
  std::string order = {};  ///< the first letters of the trainings' names

  /// The first rung is the baseline. Each seed raises the loss of all rungs by `seed_effect`.
  explicit MadeChoice(const std::vector<MadeRung>& rungs, double seed_effect = 0.3, double level = 2) {
    Wanted wanted{.ranks = {2}, .modes = {Mode::weak}, .batch = 8};
    for (const MadeRung& rung : rungs) wanted.settings.push_back({"compress.name=" + rung.name});
    study = plan_study(wanted);
    study.chooses = true;
    study.metric = "loss";
    for (std::size_t at = 0; at < rungs.size(); ++at)
      study.points[at].launches = {made_launch(even(rungs[at].step_ms), 2)};
    while (const auto at = next_choice_training(study, kMostChoiceSeeds)) {
      std::vector<TargetRun>& runs = study.points[*at].target_runs;
      const double own =
          level + seed_effect * static_cast<double>(runs.size()) + rungs[*at].gaps.at(runs.size());
      const double first_loss = 5 + seed_effect * static_cast<double>(runs.size());
      runs.push_back({.evaluations = made_curve(rungs[*at].step_ms, own), .losses = {first_loss, own}});
      apply_choice_target(study);
      order += rungs[*at].name.front();
    }
  }
};

TEST(Choice, TakesTheFastestSettingThatKeepsTheLoss) {
  const MadeChoice made({{"none"},
                         {"slow", 95},
                         {"good", 50, {0.001, 0.003, 0.002}},
                         {"harmful", 10, {0.05, 0.055, 0.06}},
                         {"exact", 80}});
  EXPECT_EQ(chosen_settings(made.study), Settings{"compress.name=good"});
  EXPECT_EQ(made.order, "nhgehngenhge");
  // The interval is Student's: 4.303 standard errors of 0.001 / sqrt(3).
  EXPECT_EQ(
      choice_text(made.study),
      "Use --set compress.name=good. It reaches the target 2.00 (2.00 to 2.00) times as fast, with a gap of "
      "+0.002 (+0.000 to +0.004) in the validation loss.");
  const std::string text = terminal_text(study_report(made.study));
  EXPECT_TRUE(holds(text, "+0.055 (+0.043 to +0.067)  rejected") && holds(text, "dropped: saves under 10 %"))
      << text;
  EXPECT_TRUE(text.ends_with("validation loss.\n")) << text;
  EXPECT_EQ(choice_text(read_study(study_text(made.study), "scaling.json")), choice_text(made.study));
}

TEST(Choice, TrainsASettingThatSavesTimeInOneRound) {
  MadeChoice made({{"none"}, {"int8", 120}});
  std::vector<Point>& points = made.study.points;
  EXPECT_FALSE(is_worth_training(made.study, points[1]));
  points[0].launches.push_back(made_launch(even(100), 2, 1));
  points[1].launches.push_back(made_launch(even(85), 2, 1));
  EXPECT_TRUE(is_worth_training(made.study, points[1]));
}

TEST(Choice, TrainsNothingIfNoSettingSavesTime) {
  const MadeChoice made({{"none"}, {"int8", 91}, {"int4", 130}});
  EXPECT_EQ(made.order, "");
  EXPECT_EQ(chosen_settings(made.study), Settings());
  EXPECT_TRUE(choice_text(made.study).starts_with("None helps"));
}

TEST(Choice, SpendsFurtherSeedsOnlyOnAnUndecidedSettingThatMayWin) {
  const std::vector<double> noisy{0.03, -0.02, 0.04, 0, 0.02};
  const MadeChoice open({{"none"}, {"fast", 20, noisy}});
  EXPECT_EQ(open.order, "nffnnfnfnf");
  EXPECT_EQ(chosen_settings(open.study), std::nullopt);
  EXPECT_TRUE(choice_text(open.study).starts_with("Undecided: compress.name=fast"));
  Study lenient = open.study;
  lenient.tolerance = 0.1;
  apply_choice_target(lenient);
  EXPECT_EQ(chosen_settings(lenient), Settings{"compress.name=fast"});
  EXPECT_EQ(MadeChoice({{"none"}, {"good", 20}, {"slower", 50, noisy}}).order, "ngsgnsngs");
}

TEST(Choice, TrainsAScriptWithAFixedSeedOnce) {
  const MadeChoice made({{"none"}, {"fast", 20, {0.03, 0.03}}, {"good", 50, {0.01}}}, 0);
  EXPECT_EQ(made.order, "nfgf");
  EXPECT_EQ(chosen_settings(made.study), Settings{"compress.name=good"});
  EXPECT_TRUE(holds(choice_text(made.study), "The script sets its own seed"));
}

TEST(Choice, DoesNotApproveARuleFromOneSeed) {
  const auto as_rule = [](Study study) {
    study.points[1].sync = {"local_sgd", "none", 4};
    return study;
  };
  const std::vector<MadeRung> same{{"none"}, {"fast", 20}}, rounded{{"none"}, {"fast", 20, {0, 1e-5, 2e-5}}};
  Study without_losses = MadeChoice(rounded, 0).study;
  for (Point& point : without_losses.points)
    point.target_runs.assign(3, {.evaluations = point.target_runs[0].evaluations});
  apply_choice_target(without_losses);
  for (const Study& study : {MadeChoice(same, 0).study, MadeChoice(rounded, 0).study, without_losses}) {
    EXPECT_TRUE(choice_text(study).starts_with("Use"));
    EXPECT_EQ(chosen_settings(as_rule(study)), std::nullopt);
    EXPECT_EQ(next_choice_training(as_rule(study), kMostChoiceSeeds), std::nullopt);
    EXPECT_TRUE(holds(choice_text(as_rule(study)), "One seed cannot decide"));
  }
  EXPECT_TRUE(choice_text(as_rule(MadeChoice(same).study)).starts_with("Use"));
}

TEST(Choice, OnlyTrainingsThatReachTheTargetHaveASpeedup) {
  constexpr std::size_t kSpeedup = 4;
  const Table table = choice_table(
      MadeChoice({{"none"}, {"never", 10, {0.03, 0.3, 0.03}}, {"twice", 20, {0.03, 0, 0.04, 0, 0.05}}})
          .study);
  EXPECT_EQ(table.rows[1][kSpeedup], "-");
  EXPECT_EQ(table.rows[1].back(), "rejected: missed the target");
  EXPECT_EQ(table.rows[2][kSpeedup], "5.00 in 2 of 5");
}

TEST(Choice, TheToleranceOfASmallLossIsAShareOfIt) {
  const std::vector<MadeRung> rungs{{"none"}, {"int4", 20, {0.01, 0.0101, 0.0102}}};
  EXPECT_EQ(chosen_settings(MadeChoice(rungs, 0.001, 2).study), Settings{"compress.name=int4"});
  EXPECT_EQ(chosen_settings(MadeChoice(rungs, 0.001, 0.01).study), Settings());
}

TEST(Choice, ADipOfTheCurveDoesNotReachTheTarget) {
  MadeChoice made({{"none"}, {"int4", 20}});
  TargetRun& run = made.study.points[1].target_runs.front();
  run.evaluations[10].value = 0;
  apply_choice_target(made.study);
  EXPECT_EQ(run.steps, 99);
}

TEST(Choice, EndsOnlyATrainingThatNeedsTwiceTheSteps) {
  const Study study = MadeChoice({{"none"}, {"int4", 20}}).study;
  EXPECT_TRUE(is_hopeless(study, 0, made_curve(20, 2.5, 50)));
  EXPECT_FALSE(is_hopeless(study, 0, made_curve(20, 2.5, 49)));  // before half of the steps
  EXPECT_FALSE(is_hopeless(study, 0, made_curve(20, 2.2, 50)));
  EXPECT_FALSE(is_hopeless(study, 4, made_curve(20, 9, 50)));  // the baseline lacks this seed
}

TEST(Choice, IsUndecidedIfTheBaselineMissesTheTarget) {
  Study study = MadeChoice({{"none"}, {"int4", 20}}).study;
  study.target = "loss 1";
  apply_choice_target(study);
  EXPECT_EQ(chosen_settings(study), std::nullopt);
  EXPECT_EQ(choice_text(study), "Undecided: the uncompressed run does not reach loss 1.");
}

TEST(Choice, IsUndecidedAfterAFailedCandidate) {
  Study study = MadeChoice({{"none"}, {"int8", 95}, {"int4", 95}}).study;
  study.points[2].failure = "out of memory";
  EXPECT_EQ(chosen_settings(study), std::nullopt);
  EXPECT_EQ(choice_text(study), "Undecided: 1 of the 2 candidates could not be compared, after a failure.");
}

TEST(Choice, FigureGivesNoTimeToTheTargetAfterADivergence) {
  Study study = MadeChoice({{"none"}, {"int4", 20}}).study;
  const auto figure = [&] { return study_figures(study, rows_of(study), "").front().svg; };
  EXPECT_TRUE(holds(figure(), ">int4 ("));
  study.points[1].target_runs.back() = {.diverged = true};
  EXPECT_TRUE(holds(figure(), ">int4<"));
}

TEST(Choice, AdviceNamesTheSourceOfTheNoise) {
  const std::vector<MadeRung> noisy{{"none"}, {"fast", 20, {0.03, -0.02, 0.04, 0, 0.02}}};
  EXPECT_TRUE(holds(choice_text(MadeChoice(noisy).study), "More --seeds may decide"));
  EXPECT_TRUE(holds(choice_text(MadeChoice(noisy, 0).study), "nondeterministic arithmetic"));
  Study busy = MadeChoice({{"none"}, {"fast", 50}}).study;
  busy.points[1].target_runs[1].seconds *= 3;
  EXPECT_TRUE(holds(choice_text(busy), "an idle machine")) << choice_text(busy);
}

TEST(Choice, ExpectsAboutAsManyTrainingsAsItMakes) {
  for (const auto& gaps : {std::vector<double>(5), std::vector<double>{0.03, -0.02, 0.04, 0, 0.02}}) {
    Study study = MadeChoice({{"none"}, {"slow", 99}, {"fast", 20, gaps}}).study;
    const std::size_t made = study.points[2].target_runs.size();
    EXPECT_EQ(likely_trainings(study, kMostChoiceSeeds), (std::vector<std::size_t>{made, 0, made}));
    EXPECT_EQ(likely_trainings(study, 2), (std::vector<std::size_t>{made, 0, made}));
    for (Point& point : study.points) point.target_runs.clear();
    EXPECT_EQ(likely_trainings(study, kMostChoiceSeeds), (std::vector<std::size_t>{4, 0, 4}));
  }
}

/// A study whose candidates all have the true gap `gap`, in tolerances.
struct DrawnChoice {
  enum Kind { seeded, fixed_seed, fixed_seed_on_gpu, tied_accuracy, overfitting, kKinds };
  Kind kind;
  double gap, noise;  ///< both in tolerances
  std::mt19937_64& random;

  [[nodiscard]] TargetRun training(bool is_baseline, double seed) const {
    const double tolerance = kind == tied_accuracy ? 0.005 : 0.02, step_ms = is_baseline ? 100 : 20;
    const double drawn = kind == fixed_seed ? 0 : std::normal_distribution(0.0, noise)(random);
    const double behind = tolerance * ((is_baseline ? 0 : gap) + drawn);
    const bool is_fixed = kind == fixed_seed || kind == fixed_seed_on_gpu;
    TargetRun run{.losses = {is_fixed ? 5 : 5 + seed, 2 + behind}};
    if (kind == tied_accuracy) {  // one evaluation on 500 samples
      run.evaluations = {{step_ms / 10, std::round(500 * (0.9 - behind)) / 500, 100}};
      return run;
    }
    run.evaluations = made_curve(step_ms, 2 + behind);
    // The baseline's loss rises again, so it ends above that of the candidates.
    for (int step = 101; kind == overfitting && step <= 120; ++step)
      run.evaluations.push_back(
          {step * step_ms / 1e3, 2 + behind + (is_baseline ? (step - 100) / 80.0 : 0), step});
    return run;
  }

  [[nodiscard]] bool approves(int candidates, int seeds) const {
    std::vector<MadeRung> rungs{{"none"}};
    for (int each = 0; each < candidates; ++each) rungs.push_back({std::to_string(each), 99});
    Study study = MadeChoice(rungs).study;
    study.metric = kind == tied_accuracy ? "accuracy" : "loss";
    study.tolerance = kind == tied_accuracy ? 0.005 : 0.02;
    for (Point& point : std::span(study.points).subspan(1)) point.launches = {made_launch(even(20), 2)};
    while (const auto at = next_choice_training(study, seeds)) {
      std::vector<TargetRun>& runs = study.points[*at].target_runs;
      runs.push_back(training(*at == 0, static_cast<double>(runs.size())));
      apply_choice_target(study);
    }
    return !chosen_settings(study).value_or(Settings()).empty();
  }
};

/// Returns in how many of 200 studies of one kind a setting is approved.
int approvals(int kind, double gap, double most_noise) {
  std::mt19937_64 random(static_cast<std::uint64_t>(kind));
  int approved = 0;
  for (int study = 0; study < 200; ++study) {
    const double noise = std::uniform_real_distribution(0.1 * most_noise, most_noise)(random);
    const DrawnChoice drawn{static_cast<DrawnChoice::Kind>(kind), gap, noise, random};
    approved += drawn.approves(1 + study % 5, study % 4 == 0 ? 8 : kMostChoiceSeeds) ? 1 : 0;
  }
  return approved;
}

TEST(Choice, RarelyApprovesAGapJustBeyondTheTolerance) {
  int wrong = 0, right = 0;
  for (int kind = 0; kind < DrawnChoice::kKinds; ++kind) {
    const int approved = approvals(kind, 1.01, 2);
    EXPECT_LE(approved, 16) << kind;
    wrong += approved;
    right += approvals(kind, 0, 0.25);
  }
  std::printf("of 1,000 studies each: %d wrong and %d right approvals\n", wrong, right);
  EXPECT_LE(wrong, 50);
  EXPECT_GE(right, 900);
}

}  // namespace
}  // namespace lockstep::scaling
