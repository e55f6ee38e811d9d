// Messages quote input without growing with it.
#include "core/excerpt.h"

#include <gtest/gtest.h>

namespace lockstep::excerpt_test {
namespace {

TEST(Excerpt, short_text_is_quoted_whole) {
  EXPECT_EQ(excerpt(""), "");
  EXPECT_EQ(excerpt("lr: 0.1"), "lr: 0.1");
  EXPECT_EQ(excerpt(std::string(100, 'x')), std::string(100, 'x'));
}

TEST(Excerpt, long_text_ends_after_a_hundred_characters_or_its_first_line) {
  EXPECT_EQ(excerpt(std::string(101, 'x')), std::string(100, 'x') + "...");
  EXPECT_EQ(excerpt("one\ntwo"), "one...");
  EXPECT_EQ(excerpt(std::string(99, 'x') + "\u00e9\u00e9"), std::string(99, 'x') + "...")
      << "no half character";
}

TEST(Excerpt, what_steers_a_terminal_is_not_repeated) { EXPECT_EQ(excerpt("\x1b[2Jx\x7f"), "?[2Jx?"); }

TEST(Readable, keeps_both_ends_of_a_long_sentence) {
  const std::string start = "cannot read '" + std::string(600, 'a') + "'";
  EXPECT_EQ(readable(start), start);
  const std::string shown = readable("tensor '" + std::string(1'000'000, 'b') + "' has no shape");
  EXPECT_LT(shown.size(), 1300U);
  EXPECT_TRUE(shown.starts_with("tensor 'bbb"));
  EXPECT_TRUE(shown.ends_with("bbb' has no shape"));
}

}  // namespace
}  // namespace lockstep::excerpt_test
