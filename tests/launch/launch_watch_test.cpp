// When a launch is over, and what the run directory says about it.
#include <gtest/gtest.h>

#include <fstream>

#include "launch/relaunch/job_files.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::launch::launch_watch_test {
namespace {

namespace fs = std::filesystem;
using Advice = LaunchWatch::Advice;

/// The seconds at which `advice` is given, until the launcher is killed or an hour has passed.
std::vector<int> times_of(Advice advice, const LaunchSigns& signs) {
  std::vector<int> times;
  LaunchWatch watch;
  for (int second = 1; second <= 3600; ++second) {
    const Advice given = watch.tick(signs);
    if (given == advice) times.push_back(second);
    if (given == Advice::kill) break;
  }
  return times;
}

TEST(LaunchWatch, kills_the_launcher_only_after_a_sign_of_the_end) {
  EXPECT_TRUE(times_of(Advice::kill, {}).empty());
  EXPECT_TRUE(times_of(Advice::kill, {.status = "running", .may_save = true}).empty());
  EXPECT_EQ(times_of(Advice::kill, {.status = "failed"}), std::vector{2});
  EXPECT_EQ(times_of(Advice::kill, {.rank_has_ended = true, .may_save = true}), std::vector{5});
  EXPECT_EQ(times_of(Advice::kill, {.status = "running", .rank_has_ended = true}), std::vector{120});
  EXPECT_EQ(times_of(Advice::kill, {.status = "stopped"}), std::vector{120});
  EXPECT_EQ(times_of(Advice::kill, {.status = "failed", .may_save = true}), std::vector{901});
}

TEST(LaunchWatch, probes_ever_less_often_until_the_ranks_have_connected) {
  EXPECT_EQ(times_of(Advice::find_lost, {}), (std::vector{8, 16, 32, 64, 128, 256, 512, 1024, 2048}));
  EXPECT_TRUE(times_of(Advice::find_lost, {.status = "running"}).empty());
}

class JobFilesTest : public testing::Test {
 protected:
  /// Replaces the file, as the ranks do.
  void write(const fs::path& name, const std::string& text) const {
    std::ofstream(run_ / "new") << text;
    fs::rename(run_ / "new", run_ / name);
  }

  ScratchDirectory scratch_;
  fs::path run_ = scratch_.path();
};

TEST_F(JobFilesTest, the_progress_of_training_is_its_latest_step_with_or_without_a_link) {
  const JobFiles files(run_, "");
  EXPECT_EQ(files.state().progress, 0);
  fs::create_directories(run_ / "checkpoints/step-0");
  EXPECT_EQ(files.state().progress, 1);
  for (const char* name : {"step-9", "step-10", "step-11.partial"})
    fs::create_directory(run_ / "checkpoints" / name);
  EXPECT_EQ(files.state().latest, "step-10");
  fs::create_symlink("step-9", run_ / "checkpoints/latest");
  EXPECT_EQ(files.state().latest, "step-9");
}

TEST_F(JobFilesTest, the_progress_of_a_script_is_only_what_its_ranks_record) {
  const JobFiles files(run_, run_ / "out/*/last.pt");
  write("last.pt", "weights");
  for (const char* damaged : {"", "{\"progress\": 3", "[3]", R"({"progress": "3", "latest": null})"}) {
    write(".saves.json", damaged);
    EXPECT_EQ(files.state().progress, 0) << damaged;
    EXPECT_EQ(files.state().latest, "") << damaged;
  }
  write(".saves.json", R"({"progress": 3, "latest": ")" + run_.string() + R"(/out/a/last.pt"})");
  EXPECT_EQ(files.state().progress, 3);
  EXPECT_EQ(files.state().latest, "a/last.pt");
  write(".saves.json", R"({"progress": 4, "latest": "/elsewhere/last.pt"})");
  EXPECT_EQ(files.state().latest, "/elsewhere/last.pt");
}

TEST_F(JobFilesTest, what_an_earlier_job_or_launch_has_left_does_not_count) {
  write(".repeated", "old");
  write(".starts", "2 step-5\n");
  write("outcome.json", R"({"status": "failed", "exit_code": 3})");
  const JobFiles files(run_, "out");
  const LaunchFiles launch(run_, "7", "0-0");
  EXPECT_EQ(files.state().repeated, "");
  EXPECT_EQ(files.read_count(), LaunchCount());
  EXPECT_EQ(launch.signs().status, "");
  EXPECT_EQ(launch.result(143).code, 143);
}

TEST_F(JobFilesTest, the_ranks_know_the_exit_code_best_and_then_their_wrappers) {
  const LaunchFiles launch(run_, "7", "0-0");
  write(launch.exit_file(), "137\n");
  EXPECT_TRUE(launch.signs().rank_has_ended);
  EXPECT_EQ(launch.result(0).code, 137);
  EXPECT_EQ(launch.result(4).code, 4) << "the launcher may have killed that rank";
  write(launch.exit_file(), "3\n");
  EXPECT_EQ(launch.result(143).code, 3);
  write("outcome.json", R"json({"status": "failed", "exit_code": 5, "failed_host": "n2", "script_exit": true,
                                "error": "a kernel failed (the CUDA context is lost)"})json");
  const LaunchResult result = launch.result(143);
  EXPECT_EQ(result.code, 5);
  EXPECT_EQ(result.failed_host, "n2");
  EXPECT_TRUE(result.context_lost && result.script_exit);
  EXPECT_FALSE(result.needs_memory);
}

TEST_F(JobFilesTest, a_launch_has_no_status_until_its_ranks_have_connected) {
  const LaunchFiles launch(run_, "7", "0-0");
  write("outcome.json", R"({"status": "running", "exit_code": null, "launch": "starting"})");
  EXPECT_EQ(launch.signs().status, "");
  write("outcome.json", R"({"status": "running", "exit_code": null, "launch": "first"})");
  EXPECT_EQ(launch.signs().status, "running");
  EXPECT_EQ(launch.result(143).code, 143);
  write("outcome.json", R"({"status": "failed", "exit_code": 4, "launch": "starting"})");
  EXPECT_EQ(launch.signs().status, "failed");
}

TEST_F(JobFilesTest, a_stop_at_the_memory_limit_and_a_killed_worker_need_memory) {
  write("outcome.json", R"({"status": "stopped", "exit_code": 75, "reason": "the memory limit"})");
  EXPECT_TRUE(recorded_result(run_).needs_memory);
  write("outcome.json", R"({"status": "failed", "error": "a data worker was killed by SIGKILL"})");
  EXPECT_TRUE(recorded_result(run_).needs_memory);
}

}  // namespace
}  // namespace lockstep::launch::launch_watch_test
