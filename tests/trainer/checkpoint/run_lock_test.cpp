// Two live jobs never write into one run directory, and a dead one keeps nobody out. A claim of another
// machine is a file that says so; whether its job lives is whether it beats.
#include "job/files/run_lock.h"

#include <fcntl.h>
#include <gtest/gtest.h>
#include <sys/file.h>
#include <sys/wait.h>
#include <unistd.h>

#include <atomic>
#include <chrono>
#include <csignal>
#include <filesystem>
#include <fstream>
#include <thread>

#include "tests/support/refusal.h"
#include "tests/support/scratch_directory.h"
#include "tests/support/slow_machine.h"

namespace lockstep::trainer::run_lock_test {
namespace {

namespace fs = std::filesystem;

class Claims : public testing::Test {
 protected:
  [[nodiscard]] const std::string& directory() const { return scratch_.path(); }
  [[nodiscard]] std::string file() const { return directory() + "/.claim"; }
  [[nodiscard]] std::string text() const {
    std::ifstream in(file());
    return {std::istreambuf_iterator<char>(in), {}};
  }
  static std::string far_claim(int beat) {
    return R"({"host": "node7", "boot": "another", "job": "", "cluster": "", "restarts": 0, "beat": )" +
           std::to_string(beat) + "}\n";
  }
  /// Overwrites in place, as RunLock does. Truncating the file would release the lock for a moment.
  void write_far_claim(int beat) const { std::fstream(file()) << far_claim(beat); }
  /// A job on another node starts its heartbeat after `delay`, and the directory must stay its own.
  void expect_refusal_by_heartbeat(std::chrono::milliseconds delay, const std::string& holder) const {
    std::atomic<bool> over{false};
    std::thread far([&] {
      std::this_thread::sleep_for(delay);
      for (int beat = 2; !over; ++beat) {
        write_far_claim(beat);
        std::this_thread::sleep_for(std::chrono::milliseconds(20));
      }
    });
    RunLock claim({.patience_s = kHung_s});  // the first heartbeat ends the wait
    expect_error(Fault::busy, {"another job is using", holder}, [&] { claim.take(directory()); });
    over = true;
    far.join();
    EXPECT_NE(text().find("node7"), std::string::npos) << "its claim was touched";
  }
  /// Quick enough for a test: a beat each 20 ms, dead after 400.
  static RunLockOptions quick(std::function<void()> on_loss = {}) {
    return {.beat_s = 0.02, .patience_s = 0.4, .on_loss = std::move(on_loss)};
  }

 private:
  ScratchDirectory scratch_;
};

TEST_F(Claims, of_a_live_job_refuses_others_and_stays_as_it_was) {
  RunLock first(quick());
  first.take(directory());
  for (int attempt = 0; attempt < 2; ++attempt) {
    RunLock second(quick());
    expect_error(Fault::busy, {"another job is using", directory()}, [&] { second.take(directory()); });
  }
  EXPECT_NE(text().find("\"beat\""), std::string::npos) << "a refused claim wiped it";
}

TEST_F(Claims, ends_with_its_job_or_its_process) {
  { RunLock(quick()).take(directory()); }
  EXPECT_EQ(text(), "");
  const pid_t child = fork();
  if (child == 0) {
    RunLock claim(quick());
    claim.take(directory());
    std::ofstream(directory() + "/taken").put('x').flush();
    pause();
  }
  while (!fs::exists(directory() + "/taken")) std::this_thread::sleep_for(std::chrono::milliseconds(5));
  RunLock next(quick());
  EXPECT_THROW(next.take(directory()), Error);
  kill(child, SIGKILL);
  waitpid(child, nullptr, 0);
  EXPECT_NE(text(), "") << "nobody tidied up";
  RunLock last(quick());
  last.take(directory());
}

TEST_F(Claims, of_a_dead_node_is_taken_over_even_while_its_lock_stays) {
  std::ofstream(file()) << far_claim(17);
  const int lock = ::open(file().c_str(), O_RDWR);
  ASSERT_EQ(::flock(lock, LOCK_EX | LOCK_NB), 0);
  testing::internal::CaptureStderr();
  RunLock claim(quick());
  claim.take(directory());
  const std::string said = testing::internal::GetCapturedStderr();
  EXPECT_NE(said.find("took over the run directory"), std::string::npos) << said;
  EXPECT_NE(said.find("node7"), std::string::npos) << said;
  RunLock other(quick());
  EXPECT_THROW(other.take(directory()), Error) << "the new claim does not hold";
  ::close(lock);
}

/// Also where the file system's lock says nothing: here nobody holds one.
TEST_F(Claims, of_a_live_job_on_another_node_refuses) {
  std::ofstream(file()) << far_claim(1);
  expect_refusal_by_heartbeat(std::chrono::milliseconds(0), "node7");
}

TEST_F(Claims, read_in_the_middle_of_a_heartbeat_refuses) {
  std::ofstream(file()) << far_claim(1).substr(0, 40);
  expect_refusal_by_heartbeat(std::chrono::milliseconds(100), "node");
}

TEST_F(Claims, damaged_by_a_crash_is_taken_over) {
  std::ofstream(file()) << std::string(80, '\0');
  RunLock claim(quick());
  claim.take(directory());
  EXPECT_NE(text().find("\"beat\""), std::string::npos);
}

TEST_F(Claims, tells_a_job_that_another_has_taken_its_place) {
  std::atomic<bool> lost{false};
  RunLock suspended(quick([&] { lost = true; }));
  suspended.take(directory());
  std::this_thread::sleep_for(std::chrono::milliseconds(100));
  EXPECT_FALSE(lost);
  std::ofstream(directory() + "/new") << "{}\n";
  fs::rename(directory() + "/new", file());
  EXPECT_TRUE(eventually([&] { return lost.load(); }));
}

}  // namespace
}  // namespace lockstep::trainer::run_lock_test
