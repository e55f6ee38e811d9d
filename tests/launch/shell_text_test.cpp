// Whatever people call their files, bash reads it back.
#include "launch/shell_text.h"

#include <gtest/gtest.h>

#include <cstdio>
#include <fstream>
#include <random>

#include "core/system/command_output.h"
#include "tests/support/read_file.h"
#include "tests/support/refusal.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::launch::shell_text_test {
namespace {

TEST(ShellText, plain_words_stay_readable) {
  for (const char* word : {"runs/q-1", "rate.peak=0.1", "a@b%c+d,e:f"}) EXPECT_EQ(shell_quote(word), word);
  EXPECT_EQ(shell_quote("my data.h5"), "'my data.h5'");
  EXPECT_EQ(shell_quote("it's"), "'it'\\''s'");
  EXPECT_EQ(shell_quote(""), "''");
}

/// 500 texts of every byte that a file name may hold, most of them of those that bash gives a meaning.
std::vector<std::string> odd_texts() {
  const std::string special = "'\"$`\\ \n\t!*?[]{}()<>|&;#~=%^-\x7f\x01\r";
  std::mt19937 random(19);
  std::vector<std::string> texts = {"$HOME", "$(id)", "`id`", "~",    "~/a",      "-n",
                                    "a\\'b", "\\n",   "'''",  "\n\n", "\xff\xfe", "ä €"};
  while (texts.size() < 500) {
    std::string text;
    for (auto length = random() % 12 + 1; length > 0; --length)
      text += random() % 4 == 0 ? static_cast<char>(random() % 255 + 1) : special[random() % special.size()];
    texts.push_back(text);
  }
  return texts;
}

TEST(ShellText, bash_reads_back_exactly_what_went_in) {
  const ScratchDirectory scratch;
  const std::vector<std::string> texts = odd_texts();
  std::string expected;
  {
    std::ofstream script(scratch.path() + "/script", std::ios::binary);
    script << "cd /\n";
    for (const std::string& text : texts) {
      const std::string word = shell_quote(text);
      EXPECT_EQ(word.find('\n'), std::string::npos) << "one line each";
      script << "a=" << word << " b=(" << word << ")\nprintf '%s\\0' \"$a\" \"${b[@]}\" " << word << "\n";
      for (int i = 0; i < 3; ++i) expected += text + '\0';
    }
  }
  const std::string line = "bash " + scratch.path() + "/script >" + scratch.path() + "/back";
  for (const char* locale : {"LC_ALL=C ", "LC_ALL=C.UTF-8 "}) {
    ASSERT_EQ(command_output({"bash", "-c", locale + line}, 60).value().exit_code, 0);
    EXPECT_TRUE(read_all(scratch.path() + "/back") == expected) << locale;
  }
}

TEST(ShellText, a_line_break_is_refused_where_slurm_takes_none) {
  EXPECT_EQ(sbatch_quote("a b\"c\\"), "\"a b\\\"c\\\\\"");
  expect_error(Fault::config, {"cannot contain a line break"}, [] { (void)sbatch_quote("a\nb"); });
}

}  // namespace
}  // namespace lockstep::launch::shell_text_test
