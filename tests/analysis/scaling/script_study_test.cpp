#include "analysis/scaling/script_study.h"

#include <gtest/gtest.h>

#include <cmath>

#include "analysis/scaling/analysis.h"
#include "analysis/scaling/launch/script_launch.h"
#include "analysis/scaling/run_times.h"
#include "analysis/scaling/study_report.h"
#include "tests/analysis/scaling/made_study.h"

namespace lockstep::scaling::script_study_test {
namespace {

Study planned_script(Mode mode = Mode::weak, ScriptStudy script = {.command = {"train.py"}}) {
  Study study = plan_study({.ranks = {1, 3}, .modes = {mode}, .batch = 1});
  for (Point& point : study.points) point.batch_is_known = false;
  study.script = std::move(script);
  return study;
}

/// One rank takes 60 ms for 600 input elements; three ranks take 80 ms.
Study measured_script(const ScriptFindings& on_three, Study study = planned_script()) {
  study.points[0].launches = {{.step_ms = 60, .mean_ms = 60}};
  study.points[0].script = {600, 600};
  study.points[1].launches = {{.step_ms = 80, .mean_ms = 80}};
  study.points[1].script = on_three;
  infer_scaling_mode(study);
  return study;
}

std::string all_text(const Study& study) {
  std::string text;
  for (const ReportFile& file : report_files(study, study_report(study)))
    if (file.name != "scaling.csv") text += file.text;
  return text;
}

TEST(ScriptStudy, report_claims_only_what_was_measured) {
  const Study study = read_study(study_text(measured_script({600, 600})), "scaling.json");
  EXPECT_DOUBLE_EQ(rows_of(study).back().speedup.value, 2.25);
  const std::string text = all_text(study);
  EXPECT_TRUE(holds(text, "keeps its batch size per rank. The ratios of the measured input sizes agree"));
  for (const char* claim :
       {"samples/s", "FLOP", "breakdown", "| batch", "load balance", "invalid", "times the median"})
    EXPECT_FALSE(holds(text, claim)) << claim;
  EXPECT_TRUE(holds(study_text(study), R"("global_batch": null)"));
}

TEST(ScriptStudy, samples_to_the_target_need_the_batch_size) {
  Study study = measured_script({600, 600});
  study.target = "loss 1";
  for (Point& point : study.points) point.target_runs = {{.reached = true, .steps = 20, .seconds = 1}};
  study = read_study(study_text(study), "scaling.json");
  EXPECT_TRUE(std::isnan(rows_of(study).back().target.samples.value));
  EXPECT_NEAR(rows_of(study).back().target.statistical_efficiency.value, 1.0 / 3, 1e-9);
  EXPECT_TRUE(holds(all_text(study), "Numbers of samples are not given, because"));
  for (Point& point : study.points) point.batch_is_known = true, point.batch *= 64;
  EXPECT_NEAR(rows_of(study).back().target.samples.value, 20 * 3 * 64, 1e-6);
}

/// The advice on three ranks with these phases, which all wait for `exposed_ms`.
std::string advice_on(const trainer::StepPhases& others, const trainer::StepPhases& last, double exposed_ms) {
  Study study = measured_script({600, 600});
  add_diagnosis({.ranks = {{.phases_ms = {.forward = 20, .backward = 40, .wait = 0}}}},
                study.points[0].launches[0]);
  add_diagnosis({.exposed_comm_ms = exposed_ms,
                 .ranks = {{.phases_ms = others}, {.phases_ms = others}, {.phases_ms = last}}},
                study.points[1].launches[0]);
  return study_report(read_study(study_text(study), "scaling.json")).advice.back();
}

TEST(ScriptStudy, phases_explain_the_loss) {
  const trainer::StepPhases waiting{.forward = 20, .backward = 40, .wait = 20};
  const trainer::StepPhases slow_link{.forward = 20, .backward = 40, .wait = 30};
  const std::string network = advice_on(slow_link, slow_link, 30);
  EXPECT_TRUE(holds(network, "slow communication. The all-reduce wait is 30 ms of a 90 ms step")) << network;
  EXPECT_FALSE(holds(network, "allreduce.name"));
  EXPECT_TRUE(holds(advice_on(waiting, {.forward = 40, .backward = 40, .wait = 0}, 0), "straggler. Rank 2"));
  EXPECT_TRUE(holds(advice_on(waiting, {.data = 20, .forward = 20, .backward = 40, .wait = 0}, 0),
                    "Rank 2 waits longest for data"));
  EXPECT_TRUE(holds(advice_on({.forward = 80}, {.forward = 80}, kUnknown), "Cannot identify"));
}

TEST(ScriptStudy, divided_batch_becomes_strong_scaling) {
  const Study study = measured_script({200, 200});
  EXPECT_EQ(study.curves.front().mode, Mode::strong);
  EXPECT_DOUBLE_EQ(rows_of(study).back().speedup.value, 0.75);
  EXPECT_EQ(study_report(study).disclosures, "");
}

TEST(ScriptStudy, contradicted_mode_is_disclosed) {
  const ScriptStudy told{.command = {"train.py"}, .mode_is_given = true};
  const auto disclosed = [](const Study& study) { return study_report(study).disclosures; };
  EXPECT_TRUE(
      holds(disclosed(measured_script({200, 200}, planned_script(Mode::weak, told))), "--mode strong"));
  EXPECT_TRUE(
      holds(disclosed(measured_script({600, 600}, planned_script(Mode::strong, told))), "--mode weak"));
  EXPECT_TRUE(holds(disclosed(measured_script({1800, 1800})), "was 3 times that on 1 rank, not 1 times"));
  EXPECT_EQ(disclosed(measured_script({400, 700})), "");  // padded sequences
  EXPECT_TRUE(holds(disclosed(measured_script({600, 600, true})), "on 3 ranks, each rank trained alone"));
}

TEST(ScriptStudy, unmeasured_inputs_leave_an_assumption) {
  const std::string text = all_text(measured_script({}));
  EXPECT_TRUE(holds(text, "If it divides a fixed global batch"));
  EXPECT_FALSE(holds(text, "sizes agree"));
}

TEST(ScriptStudy, uneven_steps_are_reported) {
  Study study = measured_script({600, 600});
  study.points[1].launches.front().mean_ms = 160;
  EXPECT_TRUE(holds(all_text(study), "On 3 ranks, the mean step time is 2.0 times the median"));
}

TEST(ScriptStudy, corrected_assumption_keeps_the_launches) {
  Study before = measured_script({}), now = planned_script(Mode::strong);
  EXPECT_EQ(script_difference(before, now), "");
  adopt_assumed_batches(now, before);
  take_launches(before, now);
  EXPECT_EQ(now.points.size(), 2U);
  EXPECT_DOUBLE_EQ(rows_of(now).back().speedup.value, 0.75);
  EXPECT_TRUE(
      holds(script_difference(before, planned_script(Mode::weak, {.command = {"other.py"}})), "train.py"));
  EXPECT_EQ(script_difference(Study(), now), "it measured a config");
}

TEST(ScriptStudy, placeholders_describe_the_launch) {
  const ScriptStudy script{.command = {"train.py", "{batch}x{batch}", "-g={global_batch}",
                                       "{nodes}*{ranks_per_node}={ranks}", "{run_dir}/a", "${batch}",
                                       "{other}"}};
  Rounds rounds{.launcher = {.ranks_per_node = 3}};
  const auto arguments = script_arguments(script, rounds, {.ranks = 6, .batch = 42}, "/launch");
  EXPECT_EQ(std::vector(arguments.end() - 6, arguments.end()),
            (std::vector<std::string>{"7x7", "-g=42", "2*3=6", "/launch/output/a", "${batch}", "{other}"}));
  EXPECT_THROW(static_cast<void>(script_arguments(script, rounds, {.ranks = 6, .batch = 40}, "")), Error);
  rounds.launcher.ranks_per_node = 0;
  EXPECT_THROW(static_cast<void>(script_arguments(script, rounds, {.ranks = 6, .batch = 42}, "")), Error);
}

}  // namespace
}  // namespace lockstep::scaling::script_study_test
