// What a terminal shows of a run that goes on, in any width.
#include "trainer/report/progress_line.h"

#include <gtest/gtest.h>

#include <cmath>

namespace lockstep::trainer::progress_line_test {
namespace {

TEST(SmallCurve, goes_from_an_eighth_to_a_whole_block) {
  EXPECT_EQ(sparkline(std::vector<float>{8, 4, 1, 1}, 10), "█▄▁▁");
  EXPECT_EQ(sparkline(std::vector<float>{8, 8, 4, 5, 1, 1}, 3), "█▅▁") << "neighbours are averaged";
  EXPECT_EQ(sparkline(std::vector<float>{2, 2}, 10), "▁▁");
  EXPECT_EQ(sparkline(std::vector<float>{1, NAN, INFINITY, 2}, 10), "▁█");
  EXPECT_EQ(sparkline({}, 10), "");
}

TEST(FittedLine, keeps_what_is_wanted_most_in_its_place) {
  const std::vector<LinePart> parts{{"step 5", 0}, {"▁▂▃", 3}, {"loss 1", 1}, {"", 0}, {"left 2m", 2}};
  EXPECT_EQ(fitted_line(parts, 80), "step 5  ▁▂▃  loss 1  left 2m");
  EXPECT_EQ(fitted_line(parts, 28), "step 5  ▁▂▃  loss 1  left 2m") << "28 characters, more bytes";
  EXPECT_EQ(fitted_line(parts, 27), "step 5  loss 1  left 2m");
  EXPECT_EQ(fitted_line(parts, 14), "step 5  loss 1");
  EXPECT_EQ(fitted_line(parts, 13), "step 5");
  EXPECT_EQ(fitted_line(parts, 4), "step");
  EXPECT_EQ(fitted_line({}, 4), "");
}

}  // namespace
}  // namespace lockstep::trainer::progress_line_test
