// A full disk leaves whole lines, and those that did not fit follow when there is room.
#include "job/files/line_file.h"

#include <gtest/gtest.h>
#include <sys/resource.h>

#include <csignal>
#include <fstream>
#include <iterator>

#include "tests/support/scratch_directory.h"

namespace lockstep::trainer::line_file_test {
namespace {

/// While it lives no file of this process can grow beyond `bytes`, as on a full disk.
class Full {
 public:
  explicit Full(rlim_t bytes) : handler_(std::signal(SIGXFSZ, SIG_IGN)) {
    ::getrlimit(RLIMIT_FSIZE, &before_);
    const rlimit now{bytes, before_.rlim_max};
    ::setrlimit(RLIMIT_FSIZE, &now);
  }
  Full(const Full&) = delete;
  Full& operator=(const Full&) = delete;
  ~Full() {
    ::setrlimit(RLIMIT_FSIZE, &before_);
    std::signal(SIGXFSZ, handler_);
  }

 private:
  void (*handler_)(int);
  rlimit before_{};
};

std::string text(const std::string& path) {
  std::ifstream file(path);
  return {std::istreambuf_iterator<char>(file), {}};
}

TEST(LineFile, full_disk_keeps_whole_lines_and_takes_the_others_later) {
  const ScratchDirectory scratch;
  const std::string path = scratch.path() + "/lines";
  LineFile file;
  file.open(path);
  EXPECT_EQ(file.put("first"), "");
  std::string refusal, kept;
  {
    const Full disk(8);  // two bytes of the next line fit
    refusal = file.put("second");
    kept = text(path);
  }
  EXPECT_NE(refusal, "");
  EXPECT_EQ(kept, "first\n");
  EXPECT_EQ(file.put("third"), "");
  EXPECT_EQ(text(path), "first\nsecond\nthird\n");
}

TEST(LineFile, unwritable_place_is_told) {
  LineFile file;
  file.open("/no/such/folder/lines");
  EXPECT_EQ(file.put("first"), "No such file or directory");
}

TEST(LineFile, replaced_text_is_the_new_one) {
  const ScratchDirectory scratch;
  const std::string path = scratch.path() + "/lines";
  replace_text(path, "old\nlines\n");
  replace_text(path, "new\n");
  EXPECT_EQ(text(path), "new\n");
}

}  // namespace
}  // namespace lockstep::trainer::line_file_test
