// The files of a run directory are read in bounded memory, whatever is in their place.
#include "job/files/line_reader.h"

#include <gtest/gtest.h>
#include <sys/stat.h>

#include <filesystem>
#include <random>
#include <sstream>
#include <vector>

#include "job/files/line_file.h"
#include "job/files/run_lock.h"
#include "job/report/run_files.h"
#include "tests/support/scratch_directory.h"
#include "trainer/report/goodput.h"

namespace lockstep::trainer::line_reader_test {
namespace {

std::vector<std::string> lines_of(const std::string& path) {
  std::vector<std::string> lines;
  std::size_t end = 0;
  EXPECT_TRUE(for_each_line(path, [&](const TextLine& line, std::size_t offset) {
    lines.push_back(line.text);
    end = offset;
  }));
  EXPECT_EQ(end, std::filesystem::file_size(path));
  return lines;
}

TEST(LineReader, random_text_has_the_lines_of_getline) {
  const ScratchDirectory scratch;
  std::mt19937 random(1);
  for (const std::size_t size : {0U, 1U, 7U, 65535U, 65536U, 65537U, 200003U}) {
    for (const unsigned one_in : {1U, 3U, 50000U}) {
      std::string text(size, ' ');
      for (char& each : text) each = random() % one_in == 0 ? '\n' : static_cast<char>(random() % 10);
      std::ofstream(scratch.file("lines")) << text;
      std::vector<std::string> expected;
      std::istringstream stream(text);
      for (std::string line; std::getline(stream, line);) expected.push_back(line);
      EXPECT_EQ(lines_of(scratch.file("lines")), expected) << size;
    }
  }
}

TEST(LineReader, a_line_that_is_too_long_is_skipped) {
  const ScratchDirectory scratch;
  const std::string path = scratch.file("lines");
  for (const std::size_t length : {kMaxLineBytes, 2 * kMaxLineBytes + 1}) {
    std::ofstream(path) << "a\n";
    std::filesystem::resize_file(path, 2 + length);
    std::ofstream(path, std::ios::app) << "\nb";
    EXPECT_EQ(lines_of(path), (std::vector<std::string>{"a", "b"}));
  }
}

TEST(LineReader, pipes_in_a_run_directory_block_nothing) {
  const ScratchDirectory scratch;
  for (const char* name : {"metrics.jsonl", "config.yaml", "summary.json", "launches.jsonl", ".claim"})
    ASSERT_EQ(::mkfifo(scratch.file(name).c_str(), 0600), 0);
  EXPECT_TRUE(read_save_seconds(scratch.path()).empty());
  EXPECT_TRUE(read_settings(scratch.path()).empty());
  EXPECT_FALSE(read_summary(scratch.path()));
  EXPECT_EQ(LaunchLog(scratch.path(), 0, 0).goodput().restarts, 0);
  RunLock().take(scratch.path());
  LineFile metrics;
  metrics.open(scratch.file("metrics.jsonl"));
  EXPECT_NE(metrics.put("{}"), "");
}

}  // namespace
}  // namespace lockstep::trainer::line_reader_test
