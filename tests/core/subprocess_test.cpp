#include "core/system/subprocess.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <array>
#include <cerrno>
#include <csignal>

namespace lockstep::subprocess_test {

TEST(Subprocess, exit_code_and_signal_are_reported_as_a_shell_does) {
  EXPECT_EQ(Subprocess({"sh", "-c", "exit 77"}).wait(), 77);
  Subprocess sleeper({"sleep", "600"}, {.redirects = {}, .own_group = true});
  EXPECT_FALSE(sleeper.wait_for(0.01));
  sleeper.signal(SIGTERM);
  EXPECT_EQ(sleeper.wait(), 128 + SIGTERM);
  EXPECT_EQ(sleeper.wait_for(0), 128 + SIGTERM);
}

TEST(Subprocess, missing_program_has_a_start_error_and_no_process_to_signal) {
  Subprocess missing({"no-such-program-anywhere"}, {.redirects = {}, .own_group = true});
  EXPECT_EQ(missing.start_error(), ENOENT);
  missing.signal(SIGTERM);
  EXPECT_EQ(missing.wait(), 127);
}

TEST(Subprocess, descriptors_are_copied_emptied_and_closed) {
  std::array<int, 2> pipe{};
  ASSERT_EQ(::pipe(pipe.data()), 0);
  Subprocess child(
      {"sh", "-c", "cat; printf a; printf b >&2 || printf c"},
      {.redirects = {{0, Subprocess::kDevNull}, {1, pipe[1]}, {2, Subprocess::kClosed}}, .own_group = false});
  EXPECT_EQ(child.wait(), 0);
  ::close(pipe[1]);
  std::array<char, 8> text{};
  EXPECT_EQ(::read(pipe[0], text.data(), text.size() - 1), 2);
  ::close(pipe[0]);
  EXPECT_STREQ(text.data(), "ac");
}

}  // namespace lockstep::subprocess_test
