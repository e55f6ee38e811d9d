// What a forecast says in words, and that it survives its file.
#include "analysis/scaling/forecast_text.h"

#include <gtest/gtest.h>

#include "tests/analysis/scaling/made_study.h"

namespace lockstep::scaling::forecast_text_test {
namespace {

StudyForecast made_outlook(double compute_ms, double step_ms, double gain) {
  return {
      .machine = "links of 10Gbit",
      .points = {{.mode = Mode::weak,
                  .ranks = 64,
                  .batch = 64,
                  .step_ms = 50,
                  .compute_ms = 50,
                  .even_ms = 50,
                  .speedup = 64},
                 {.mode = Mode::weak,
                  .ranks = 1024,
                  .batch = 1024,
                  .schedule = "ring",
                  .step_ms = step_ms,
                  .compute_ms = compute_ms,
                  .even_ms = 50,
                  .speedup = 1024 * 50 / step_ms}},
      .alternatives = {{Mode::weak, "compress.name=int8", gain}, {Mode::weak, "exchange.bucket_mib=4", 0.9}},
      .notes = {}};
}

std::string last_words(const StudyForecast& outlook) { return forecast_findings(outlook).back(); }

TEST(StudyForecast, a_model_that_is_too_slow_does_not_inflate_the_bottleneck) {
  StudyForecast outlook = made_outlook(50, 100, 1.6);
  for (Predicted& point : outlook.points) point.unexplained_ms = -80;
  EXPECT_PRED2(holds, forecast_findings(outlook).back(), "(50 %)");
}

TEST(StudyForecast, names_what_limits_the_most_ranks_and_the_setting_that_helps) {
  const std::string sums = last_words(made_outlook(50, 100, 1.6));
  EXPECT_PRED2(
      holds, sums,
      "1024 ranks (weak scaling): efficiency 0.50 relative to 1 rank. Communication would be the bottleneck");
  const std::vector<std::string> headers = forecast_tables(made_outlook(50, 100, 1.6)).front().headers;
  EXPECT_EQ(std::ranges::count(headers, "efficiency vs 1 rank"), 1) << "others are against the first row";
  EXPECT_PRED2(holds, sums, "(50 %)");
  EXPECT_FALSE(holds(sums, "int8")) << "advice is separate";
  EXPECT_PRED2(holds, forecast_advice(made_outlook(50, 100, 1.6)).at(0), "compress.name=int8: 1.60 times");
  EXPECT_PRED2(holds, last_words(made_outlook(80, 82, 1.6)), "Waiting for stragglers");
  const std::string none = last_words(made_outlook(50, 51, 1.02));
  EXPECT_PRED2(holds, none, "No bottleneck is expected");
  EXPECT_PRED2(holds, forecast_advice(made_outlook(50, 51, 1.02)).at(0),
               "No setting is expected to gain 5 %");
}

TEST(StudyForecast, does_not_rule_out_a_bottleneck_on_a_default_link) {
  Study study;
  study.outlook = made_outlook(50, 51, 1.02);
  study.outlook.points.back().default_link = true;
  EXPECT_PRED2(holds, last_words(read_study(study_text(study), "a").outlook), "The bottleneck is unknown");
}

TEST(StudyForecast, of_a_study_is_kept_in_its_file) {
  Study study;
  EXPECT_FALSE(holds(study_text(study), "forecast"));
  study.outlook = made_outlook(50, 100, 1.6);
  study.outlook.checks = {{Mode::weak, 2, 50, 55}};
  study.outlook.points.back().speedup_low = 256;
  study.outlook.points.back().speedup_high = 768;
  EXPECT_PRED2(holds, last_words(study.outlook), "efficiency 0.50 (0.25 to 0.75)");
  EXPECT_EQ(forecast_tables(study.outlook).at(1).rows.at(0).back(), "+10.0");
  const std::string text = study_text(study);
  const Study back = read_study(text, "a");
  EXPECT_EQ(study_text(back), text);
  EXPECT_EQ(forecast_findings(back.outlook), forecast_findings(study.outlook));
  EXPECT_TRUE(forecast_tables(StudyForecast{}).empty());
}

}  // namespace
}  // namespace lockstep::scaling::forecast_text_test
