// Text of people stays text in every kind of document.
#include "analysis/report/escape.h"

#include <gtest/gtest.h>

namespace lockstep::report::escape_test {
namespace {

TEST(Cells, html_holds_no_markup_of_the_text) {
  const std::string text = html_text("<script>alert(\"it's\")</script> & more");
  for (const char c : {'<', '>', '"', '\''}) EXPECT_EQ(text.find(c), std::string::npos) << text;
  EXPECT_EQ(html_text("T-shirt/top, 3 % größer"), "T-shirt/top, 3 % größer");
}

TEST(Cells, markdown_cells_hold_neither_columns_nor_markup) {
  EXPECT_EQ(markdown_cell("a|b\nc"), "a\\|b c");
  EXPECT_EQ(markdown_cell("<b>*x*"), "&lt;b&gt;\\*x\\*");
}

TEST(Cells, terminal_columns_are_in_line_and_control_nothing) {
  const std::string text = terminal_table({"t", {"name", "ms"}, {{"größer", "1"}, {"a\033[2J", "22"}}});
  EXPECT_EQ(text, "t\n    name  ms\n  größer   1\n   a?[2J  22\n");
}

}  // namespace
}  // namespace lockstep::report::escape_test
