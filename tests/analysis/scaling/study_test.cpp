// Points, their launches, and what follows from them.
#include "analysis/scaling/study.h"

#include <gtest/gtest.h>

#include "analysis/report/page.h"
#include "analysis/scaling/study_csv.h"
#include "analysis/scaling/study_report.h"
#include "tests/analysis/scaling/made_study.h"
#include "tests/support/refusal.h"

namespace lockstep::scaling::study_test {
namespace {

TEST(Plan, strong_and_weak_scaling_share_their_reference) {
  const Study study = plan_study({.ranks = {2, 4, 8}, .modes = {Mode::strong, Mode::weak}, .batch = 64});
  ASSERT_EQ(study.points.size(), 5U);
  ASSERT_EQ(study.curves.size(), 2U);
  EXPECT_EQ(study.curves[0].points[0], study.curves[1].points[0]);
  for (const std::size_t point : study.curves[0].points) EXPECT_EQ(study.points[point].batch, 64);
  EXPECT_EQ(study.points[study.curves[1].points[2]].batch, 256);
}

TEST(Plan, one_rank_is_measured_once_for_settings_between_ranks) {
  const auto points = [](const std::string& key) {
    return plan_study({.ranks = {1, 2},
                       .modes = {Mode::strong},
                       .batch = 8,
                       .settings = {{key + "=a"}, {key + "=b"}}})
        .points.size();
  };
  EXPECT_EQ(points("allreduce.name"), 3U);
  EXPECT_EQ(points("compress"), 3U);
  EXPECT_EQ(points("train.precision"), 4U);  // control: this matters alone
}

/// Amdahl's machine with a tenth of serial work.
double amdahl_ms(const Point& point) { return 100 * (0.1 + 0.9 / point.ranks); }

Study made_study() {
  Study study = plan_study({.ranks = {1, 2, 4}, .modes = {Mode::strong}, .batch = 64});
  study.recipe = "<b>made</b>";
  study.config = "model: mlp\n";
  study.launcher = "mpirun --hostfile hosts";
  study.machine = {"host \"a\""};
  // Every round is slower than the one before, on all ranks alike; a tenth of each step is communication.
  measure_made(study, 4, [](const Point& point, int round) {
    const double step = amdahl_ms(point) * (1 + 0.1 * round);
    return even(0.9 * step, 0.1 * step);
  });
  return study;
}

TEST(Analysis, speed_up_efficiency_and_serial_fraction_are_those_of_the_machine) {
  const Study study = made_study();
  const std::vector<Row> rows = rows_of(study);
  ASSERT_EQ(rows.size(), 3U);
  EXPECT_TRUE(rows[0].reference);
  EXPECT_NEAR(rows[2].speedup.value, 1 / (0.1 + 0.9 / 4), 1e-9);
  EXPECT_NEAR(rows[2].speedup.low, rows[2].speedup.high, 1e-9);  // rounds differ, their ratios do not
  EXPECT_NEAR(rows[2].efficiency.value, rows[2].speedup.value / 4, 1e-9);
  for (const Row& row : {rows[1], rows[2]}) EXPECT_NEAR(row.serial_fraction.value, 0.1, 1e-9);
  EXPECT_GT(rows[0].step_ms.high - rows[0].step_ms.low, 10);  // control: the machine was not steady
}

TEST(Analysis, factors_multiply_to_the_efficiency) {
  const Study study = made_study();
  for (const Row& row : rows_of(study)) {
    EXPECT_NEAR(row.factors.load_balance.value, 1, 1e-9);
    EXPECT_NEAR(row.factors.communication.value, row.reference ? 1 : 0.9, 1e-9);
    EXPECT_NEAR(row.factors.data_supply.value, 1, 1e-9);
    EXPECT_NEAR(row.factors.global(), row.reference ? 1 : 0.9 * row.efficiency.value, 1e-9);
  }
}

TEST(StudyFile, reads_back_what_was_written) {
  const Study study = made_study();
  const std::string text = study_text(study);
  EXPECT_EQ(study_text(read_study(text, "a")), text);
  EXPECT_EQ(read_study(text, "a").launcher, study.launcher);
  Study larger = plan_study({.ranks = {1, 4, 8}, .modes = {Mode::strong}, .batch = 64});
  take_launches(read_study(text, "a"), larger);
  ASSERT_EQ(larger.points.size(), 4U);
  EXPECT_EQ(larger.points[1].launches.size(), 4U);
  EXPECT_TRUE(larger.points[2].launches.empty());
  EXPECT_EQ(larger.points[3].ranks, 2);  // nothing measured is lost
}

TEST(StudyFile, has_the_parameter_count_also_if_an_earlier_version_wrote_it) {
  Study study = made_study();
  EXPECT_EQ(read_study(study_text(study), "a").parameters, 0);
  study.machine = {"model: mlp, 16468 parameters, on cpu"};
  EXPECT_EQ(read_study(study_text(study), "a").parameters, 16468);
  study.parameters = 7;
  EXPECT_EQ(read_study(study_text(study), "a").parameters, 7);
}

TEST(StudyFile, anything_else_is_refused_by_name) {
  const auto refuse = [](const std::string& text) {
    expect_error(Fault::config, {"'file.json'"}, [&] { static_cast<void>(read_study(text, "file.json")); });
  };
  for (const char* text : {"", "[]", "{}", "null", "{\"format\":"}) refuse(text);
  const std::pair<std::string, std::string> changes[] = {{"lockstep-scaling", "other"},
                                                         {"\"version\": 1", "\"version\": 2"},
                                                         {"\"step_ms\": 100.0", "\"step_ms\": 0.0"},
                                                         {"\"ranks\": 1", "\"ranks\": \"one\""}};
  for (const auto& [from, to] : changes) {
    std::string text = study_text(made_study());
    const std::size_t at = text.rfind(from);
    ASSERT_NE(at, std::string::npos) << from;
    refuse(text.replace(at, from.size(), to));
  }
}

TEST(StudyPage, needs_no_other_file_and_runs_no_text) {
  Study study = made_study();
  study.notes = {"<script>alert(1)</script>"};
  const std::string page = study_page(study, study_report(study));
  for (const char* foreign : {"<script", "<b>made", "src=", "href=", "@import", "url("})
    EXPECT_EQ(page.find(foreign), std::string::npos) << foreign;
  for (const char* part : {"<svg", "Speed-up", "Efficiency", "Step time breakdown", "Strong scaling"})
    EXPECT_NE(page.find(part), std::string::npos) << part;
}

TEST(StudyTables, csv_has_a_number_for_every_name) {
  const Study study = made_study();
  const std::string text = csv_text(rows_of(study));
  const auto commas = [](const std::string& line) { return std::count(line.begin(), line.end(), ','); };
  std::size_t at = 0;
  for (int line = 0; line < 4; ++line) {
    const std::size_t end = text.find('\n', at);
    EXPECT_EQ(commas(text.substr(at, end - at)), commas(text.substr(0, text.find('\n')))) << line;
    at = end + 1;
  }
  EXPECT_EQ(at, text.size());
}

}  // namespace
}  // namespace lockstep::scaling::study_test
