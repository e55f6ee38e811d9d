// A report states only what its intervals support. The expected intervals use a table of Student's t.
#include <gtest/gtest.h>

#include <array>
#include <nlohmann/json.hpp>

#include "analysis/scaling/findings.h"
#include "analysis/scaling/recommendation.h"
#include "analysis/scaling/study_report.h"
#include "analysis/scaling/tables.h"
#include "tests/analysis/scaling/made_study.h"

namespace lockstep::scaling::claims_test {
namespace {

using Series = std::vector<double>;

/// Weak scaling on 1, 2, 3, ... ranks, each on its own node, with these step times by round; 36,000 steps.
Study timed(const std::vector<Series>& steps_ms) {
  Wanted wanted{.modes = {Mode::weak}, .batch = 8};
  for (int ranks = 1; ranks <= std::ssize(steps_ms); ++ranks) wanted.ranks.push_back(ranks);
  Study study = plan_study(wanted);
  study.training = "train:\n  steps: 36000\n";
  for (std::size_t i = 0; i < steps_ms.size(); ++i) {
    Point& point = study.points[i];
    point.nodes = point.placement.machines = point.ranks;
    for (const double ms : steps_ms[i])
      point.launches.push_back({.round = static_cast<int>(point.launches.size()), .step_ms = ms});
  }
  return study;
}

std::string findings(const Study& study) {
  std::string text;
  for (const std::string& finding : findings_of(study, rows_of(study))) text += finding + "\n";
  return text;
}

std::string file_of(const Study& study, const std::string& name) {
  const std::vector<ReportFile> files = report_files(study, study_report(study));
  return std::ranges::find(files, name, &ReportFile::name)->text;
}

const Series kSteady{100, 100, 100}, kAbove{104, 105, 106}, kStraddling{115, 127, 140}, kBelow{198, 200, 202};

TEST(Threshold, an_interval_that_straddles_it_decides_nothing) {
  for (const Series& steps : {kStraddling, Series{105, 120, 135}, Series{400}, Series{101, 101}}) {
    const std::string text = findings(timed({kSteady, steps}));
    EXPECT_PRED2(holds, text, "do not show whether the efficiency reaches 0.8 with 2 ranks");
    EXPECT_FALSE(holds(text, "below 0.8") || holds(text, "at least 0.8")) << text;
  }
  EXPECT_PRED2(holds, findings(timed({kSteady, kStraddling})), "efficiency 0.79 (0.62 to 1.01).");
  EXPECT_PRED2(holds, findings(timed({kSteady, kBelow})), "below 0.8 already with 2 ranks");
  EXPECT_PRED2(holds, findings(timed({kSteady, kAbove, kStraddling, kAbove, kBelow})),
               "at least 0.8 up to 2 ranks on 2 nodes. The measurements do not show whether the efficiency "
               "reaches 0.8 with 3 ranks. It is at least 0.8 with 4 ranks. It is below 0.8 with 5 ranks.");
}

TEST(Repeats, every_format_names_the_points_that_lack_them) {
  for (const bool repeated : {false, true}) {
    const Study study = timed({kSteady, kAbove, repeated ? kBelow : Series{200, 201}});
    for (const std::string& text :
         {terminal_text(study_report(study)), study_text(study), file_of(study, "scaling.md"),
          file_of(study, "scaling.tex"), file_of(study, "report.html")})
      EXPECT_EQ(holds(text, "their figures is unknown: 3 ranks"), !repeated) << text;
  }
}

TEST(Cost, has_the_interval_of_the_step_time) {
  const Study study = timed({kSteady, kStraddling});
  EXPECT_PRED2(holds, findings(study),
               "76.2 (59.6 to 97.2) min for its 36000 steps, or 2.54 (1.99 to 3.24) node-hours");
  EXPECT_PRED2(holds, file_of(study, "scaling.tex"), "2.54 (1.99 to 3.24)");
  const auto result = nlohmann::json::parse(study_text(study)).at("results").at(1);
  EXPECT_NEAR(result.at("node_hours").get<double>(), 2.5385, 1e-3);
  EXPECT_NEAR(result.at("node_hours_low").get<double>(), 1.9882, 1e-3);
  EXPECT_NEAR(result.at("samples_per_s_high").get<double>(), 160.95, 0.1);
}

TEST(Factors, give_no_second_efficiency_and_no_communication_on_one_rank) {
  Study study = plan_study({.ranks = {1, 3}, .modes = {Mode::weak}, .batch = 8});
  Series waits{10, 30, 60};
  const auto table = [&] {
    for (Point& point : study.points) point.launches.clear();
    measure_made(study, 3, [&](const Point& point, int round) {
      return even(97, point.ranks == 1 ? 3 : waits.at(static_cast<std::size_t>(round)));
    });
    return factor_table(rows_of(study));
  };
  const Table noisy = table();
  EXPECT_EQ(std::vector(noisy.headers.begin(), noisy.headers.begin() + 4),
            (std::vector<std::string>{"ranks", "computation", "load balance", "communication"}));
  EXPECT_EQ(noisy.rows[0][3], "-");
  EXPECT_EQ(rows_of(study).front().factors.communication.value, 1);
  EXPECT_EQ(noisy.rows[1][3], "0.75 (0.47 to 1.00)");
  waits = {59, 60, 61};
  EXPECT_TRUE(table().rows[1][3].ends_with(" !"));
  EXPECT_PRED2(holds, diagnosis_of(study, rows_of(study)).back(), "3 of 3 launches show this.");
  waits = {1, 1, 120};
  static_cast<void>(table());
  EXPECT_PRED2(holds, diagnosis_of(study, rows_of(study)).back(),
               "1 of 3 launches show this, so it is uncertain");
}

TEST(Traces, are_flagged_if_they_are_unlike_the_timed_steps) {
  Study study = plan_study({.ranks = {1, 3}, .modes = {Mode::weak}, .batch = 8});
  measure_made(study, 1, [](const Point&, int) { return even(10, 20); });
  EXPECT_FALSE(holds(findings(study), "Traced and timed"));
  study.points[1].launches.front().step_ms = 15;
  EXPECT_PRED2(holds, findings(study), "Traced and timed steps differ by more than 25 % (ranks: 3)");
}

TEST(Forecast, states_how_far_it_extrapolates_and_rewords_a_stored_claim) {
  Study study = timed({kSteady, kAbove});
  study.outlook = {.machine = "a network",
                   .points = {{.mode = Mode::weak, .ranks = 8, .batch = 64, .step_ms = 100, .speedup = 8}},
                   .notes = {"The forecast model reproduces the measured step times to within 7.8 %."}};
  EXPECT_PRED2(holds, findings(study), "extrapolates 4.0-fold from 2 measured sizes of at most 2 ranks.\n");
  study.outlook.points.front().ranks = 64;
  for (const char* name : {"scaling.md", "scaling.tex", "report.html"})
    EXPECT_PRED2(holds, file_of(study, name),
                 "32-fold from 2 measured sizes of at most 2 ranks. Beyond 8 ranks");
  const std::string text = findings(read_study(study_text(study), "scaling.json"));
  EXPECT_PRED2(holds, text, "by up to 7.8 % from the step times that it was fitted to");
  EXPECT_FALSE(holds(text, "reproduces"));
}

/// Three presets on 3 ranks. The more relaxed, the higher the throughput, unless `steps_ms` says otherwise.
Study presets(const std::vector<Series>& steps_ms = {kBelow, kAbove, {50, 51, 52}}) {
  Study study = plan_study({.ranks = {3},
                            .modes = {Mode::strong},
                            .batch = 6,
                            .settings = {{"preset=fast"}, {"preset=slow"}, {"preset=far"}}});
  const std::array<Synchronisation, 3> rules{{{"bulk", "none"}, {"bulk", "int8"}, {"diloco", "int8", 50}}};
  for (std::size_t i = 0; i < rules.size(); ++i) {
    study.points[i].sync = rules.at(i);
    study.points[i].launches = timed({steps_ms[i]}).points.front().launches;
  }
  return read_study(study_text(study), "scaling.json");
}

/// A negative time stands for a training that ended then without reaching the target.
Study trained(const std::vector<Series>& seconds) {
  Study study = presets();
  study.target = "loss 2";
  for (std::size_t i = 0; i < seconds.size(); ++i)
    for (const double each : seconds[i])
      study.points[i].target_runs.push_back(
          {.reached = each > 0, .steps = 500, .samples = 3000, .seconds = std::abs(each)});
  return study;
}

nlohmann::json ranking(const Study& study) {
  return nlohmann::json::parse(study_text(study)).at("time_to_target");
}

TEST(Recommendation, goes_by_the_time_to_the_target_and_not_by_throughput) {
  const Study study = trained({{58, 60, 63}, {39, 40, 42}, {80, 90, 95}});
  const std::string text = findings(study);
  EXPECT_TRUE(
      text.starts_with("Recommended by time to the target (loss 2): 3 ranks, batch 6, preset=slow, in 40.3 "
                       "(36.7 to 44.3) s. The "
                       "next best (3 ranks, batch 6, preset=fast) took 1.50 (1.37 to 1.64) times as long."))
      << text;
  EXPECT_FALSE(holds(text, "throughput only"));
  EXPECT_EQ(ranking(study).at("recommended").at("settings").at(0), "preset=slow");
}

TEST(Recommendation, is_withheld_if_the_best_cannot_be_told_apart) {
  const Study tie = trained({{38, 44, 50}, {39, 40, 42}, {80, 90, 95}}), once = trained({{60}, {40}, {90}});
  EXPECT_PRED2(holds, findings(tie), "cannot be told apart by their time to the target");
  EXPECT_EQ(ranking(tie).at("best").size(), 2U);
  EXPECT_PRED2(holds, findings(once), "preset=slow, in 40.0 s, and next with 3 ranks, batch 6, preset=fast");
  for (const Study& study : {tie, once, trained({{60, 61}, {39, 40, 42}, {80, 90, 95}})}) {
    EXPECT_FALSE(holds(findings(study), "Recommended"));
    EXPECT_TRUE(ranking(study).at("recommended").is_null());
  }
}

TEST(Recommendation, never_goes_to_a_point_that_missed_the_target) {
  const std::string text = findings(trained({{58, 60, 63}, {-90, -90, -90}, {10, 11, -20}}));
  for (const char* part :
       {"(loss 2): 3 ranks, batch 6, preset=fast, in", "No other configuration reached it",
        "preset=slow (missed in 3 of 3 trainings);",
        "preset=far (missed in 1 of 3 trainings, but ran out of steps", "The fastest missed the target."})
    EXPECT_PRED2(holds, text, part);
  EXPECT_PRED2(holds, findings(trained({{-60}, {-40}, {-20}})), "so none is recommended");
  EXPECT_PRED2(holds, findings(trained({{60}, {40}})), "not compared: 3 ranks, batch 6, preset=far.");
}

TEST(Recommendation, reports_an_evaluation_interval_that_can_decide_it) {
  Study study = trained({{60}, {40}, {90}});
  study.training = "eval:\n  every_steps: 250\n";
  EXPECT_PRED2(holds, findings(study), "up to 50 % are not resolved");
  study.training = "eval:\n  every_steps: 25\n";
  EXPECT_FALSE(holds(findings(study), "not resolved"));
}

TEST(Recommendation, without_a_target_rests_on_throughput_only) {
  Study study = presets();
  for (const char* part : {"(strong scaling): preset=far, with 2.06", "rests on throughput only",
                           "--set train.until.loss=VALUE --set eval.every_steps=N"})
    EXPECT_PRED2(holds, findings(study), part);
  EXPECT_TRUE(ranking(study).is_null());
  study.target = "loss 2";
  EXPECT_PRED2(holds, findings(study), "without --timing-only");
  EXPECT_FALSE(holds(findings(presets({kAbove, kBelow, kBelow})), "throughput only"))
      << "plain training wins";
  // Both are faster than the first setting, which does not make either the best.
  EXPECT_PRED2(holds, findings(presets({kBelow, {110, 135, 130}, kStraddling})),
               "cannot be told apart: preset=slow; preset=far.");
}

TEST(Presets, share_the_single_rank_and_are_timed_over_two_periods) {
  EXPECT_TRUE(compute_settings({"preset=across_sites"}).empty());
  const Study study = presets();
  EXPECT_EQ(timed_steps(study.points[1], 60), 60);
  EXPECT_EQ(timed_steps(study.points[2], 60), 100);
  EXPECT_TRUE(rows_of(study).back().apart);
  EXPECT_PRED2(holds, file_of(study, "scaling.md"), "| preset=far | 3 | 3 | diloco | int8 |");
}

}  // namespace
}  // namespace lockstep::scaling::claims_test
