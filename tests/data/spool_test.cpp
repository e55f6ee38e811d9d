// A spool returns what was appended, from memory, from its file and across the boundary.
#include "data/io/spool.h"

#include <gtest/gtest.h>

#include <filesystem>

#include "tests/support/refusal.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::data::spool_test {
namespace {

TEST(Spool, every_range_reads_back_and_no_file_is_visible) {
  const ScratchDirectory scratch;
  Spool spool(scratch.path(), 7);
  const std::string text = "the quick brown fox";
  for (std::size_t at = 0; at < text.size(); at += 3)
    spool.append(std::as_bytes(std::span(std::string_view(text).substr(at, 3))));
  ASSERT_EQ(spool.size(), text.size());
  for (std::size_t first = 0; first <= text.size(); ++first) {
    for (std::size_t count = 0; first + count <= text.size(); ++count) {
      std::string part(count, '?');
      spool.read(first, std::as_writable_bytes(std::span(part)));
      EXPECT_EQ(part, text.substr(first, count));
    }
  }
  EXPECT_TRUE(std::filesystem::is_empty(scratch.path()));
}

TEST(Spool, the_directory_is_needed_only_beyond_the_memory_limit) {
  const ScratchDirectory scratch;
  Spool spool(scratch.path() + "/absent", 2);
  const std::vector<std::byte> bytes(2);
  spool.append(bytes);
  expect_error(Fault::data, {"absent"}, [&] { spool.append(bytes); });
}

}  // namespace
}  // namespace lockstep::data::spool_test
