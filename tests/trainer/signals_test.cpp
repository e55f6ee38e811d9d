// Being asked to stop, once or several times, by whom ever: only a second Ctrl-C typed later ends the
// process.
#include "core/system/signals.h"

#include <gtest/gtest.h>

#include <chrono>
#include <csignal>
#include <cstdlib>
#include <fstream>
#include <thread>
#include <utility>

#include "job/files/stop_file.h"
#include "tests/support/scratch_directory.h"
#include "tests/support/slow_machine.h"

namespace lockstep::trainer::signals_test {
namespace {

constexpr std::pair<int, const char*> kStops[] = {
    {SIGTERM, "SIGTERM"}, {SIGINT, "SIGINT"}, {SIGHUP, "SIGHUP"}, {SIGUSR1, "SIGUSR1"}, {SIGUSR2, "SIGUSR2"}};

TEST(SignalWatch, tells_the_signal_by_its_name) {
  for (const auto& [number, name] : kStops) {
    const SignalWatch watch;
    EXPECT_EQ(watch.name(), "");
    std::raise(number);
    EXPECT_EQ(watch.name(), name);
  }
}

TEST(StopFile, only_a_change_is_a_request_and_only_rank_0_reads_it) {
  const ScratchDirectory scratch;
  const std::string path = scratch.path() + "/stop";
  std::ofstream(path) << "TERM\n";
  ::setenv(kStopFileVariable, path.c_str(), 1);
  const SignalWatch signals;
  const StopFile first(0), second(1);
  ::unsetenv(kStopFileVariable);
  std::this_thread::sleep_for(std::chrono::milliseconds(700));
  EXPECT_EQ(first.or_signal(signals.name()), "");
  std::ofstream(path, std::ios::app) << "USR1\n";
  eventually([&] { return !first.or_signal(signals.name()).empty(); });
  EXPECT_EQ(first.or_signal(signals.name()), "SIGTERM");
  std::this_thread::sleep_for(std::chrono::milliseconds(100));
  EXPECT_EQ(second.or_signal(signals.name()), "");
}

TEST(SignalWatch, every_pair_of_signals_is_borne_and_the_first_is_named) {
  for (const auto& [first, name] : kStops) {
    for (const auto& [second, unused] : kStops) {
      const SignalWatch watch;
      std::raise(first);
      std::raise(second);
      EXPECT_EQ(watch.name(), name);
    }
  }
}

TEST(SignalWatch, handlers_are_given_back) {
  static bool heard;
  for (const auto& [number, name] : kStops) {
    heard = false;
    const auto before = std::signal(number, [](int) { heard = true; });
    {
      const SignalWatch watch;
      std::raise(number);
      EXPECT_FALSE(heard) << name;
    }
    std::raise(number);
    EXPECT_TRUE(heard) << name;
    std::signal(number, before);
  }
}

TEST(SignalWatch, renewed_handlers_replace_a_librarys_and_keep_what_came) {
  const SignalWatch watch;
  std::raise(SIGUSR1);
  std::signal(SIGTERM, SIG_IGN);
  watch.renew();
  struct sigaction now = {};
  sigaction(SIGTERM, nullptr, &now);
  EXPECT_NE(now.sa_handler, SIG_IGN);
  EXPECT_EQ(watch.name(), "SIGUSR1");
}

TEST(SignalWatch, hangup_that_nohup_ignores_stays_ignored) {
  const auto before = std::signal(SIGHUP, SIG_IGN);
  {
    const SignalWatch watch;
    std::raise(SIGHUP);
    EXPECT_EQ(watch.name(), "");
  }
  std::signal(SIGHUP, before);
}

TEST(SignalWatchDeathTest, interrupt_typed_again_a_second_later_ends_the_process) {
#ifdef __SANITIZE_THREAD__
  GTEST_SKIP() << "ThreadSanitizer keeps signals back";
#endif
  ::testing::FLAGS_gtest_death_test_style = "threadsafe";
  EXPECT_EXIT(
      {
        const SignalWatch watch;
        std::raise(SIGINT);
        std::this_thread::sleep_for(std::chrono::milliseconds(1100));
        std::raise(SIGTERM);  // negative control
        std::raise(SIGINT);
      },
      ::testing::KilledBySignal(SIGINT), "");
}

}  // namespace
}  // namespace lockstep::trainer::signals_test
