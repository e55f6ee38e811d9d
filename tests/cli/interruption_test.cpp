// A run that is killed or asked to stop: the job ends by itself, nothing is lost, and --resume ends with the
// bits of an uninterrupted run.
#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>

#include "tests/support/shell.h"
#include "tests/support/slow_machine.h"
#include "tests/support/tiny_run.h"

namespace lockstep::cli::interruption_test {
namespace {

class Interruption : public testing::Test {
 protected:
  Interruption() {
    trainer::write_tiny_images(dir() + "/images.h5");
    std::ofstream(dir() + "/c.yaml") << "model: {name: cnn, cnn: {channels: [4]}}\n"
                                     << "data: {files: [" << dir() << "/images.h5]}\n"
                                     << "batch: {global: 16}\n"
                                     << "train: {steps: 100000000}\n"
                                     << "rate_shape: constant\n"
                                     << "run: {deadline_s: " << kNever_s << "}\n"
                                     << "device: reference\n"
                                     << "checkpoint: {every_steps: 20, best: false}\n";
  }
  [[nodiscard]] const std::string& dir() const { return scratch_.path(); }
  [[nodiscard]] std::string train(const std::string& run) const {
    return "$MPI -n 2 $L train " + dir() + "/c.yaml --run-dir " + dir() + "/" + run;
  }
  /// Starts an endless run in the background, waits for its first checkpoint, does `act` ($MPIRUN is the
  /// launcher's pid, $RANKS the ranks'), and prints how mpirun ended.
  [[nodiscard]] Ran interrupt(const std::string& act) const {
    return shell(train("cut") + " & MPIRUN=$!\nawait test -e " + dir() +
                 "/cut/checkpoints/latest\n"
                 "RANKS=$(ranks_of $MPIRUN)\n" +
                 act + "\nSECONDS=0; wait $MPIRUN; echo ended with $? after $SECONDS s");
  }
  /// What the run directory says, whatever the launcher made of it.
  [[nodiscard]] bool outcome_says(const std::string& words) const {
    std::ifstream file(dir() + "/cut/outcome.json");
    return std::string(std::istreambuf_iterator<char>(file), {}).find(words) != std::string::npos;
  }
  /// Continues for 50 steps, and compares with an uninterrupted run of that length.
  void expect_exact_resume() const {
    const std::string latest = std::filesystem::read_symlink(dir() + "/cut/checkpoints/latest");
    const std::string length =
        " --set train.steps=" + std::to_string(std::stoi(latest.substr(latest.rfind('-') + 1)) + 50);
    const Ran rest = shell(train("cut") + length + " --resume"), whole = shell(train("whole") + length);
    EXPECT_EQ(rest.code, 0) << rest.output;
    EXPECT_EQ(whole.code, 0) << whole.output;
    EXPECT_EQ(rest.output.find("steps    0 to"), std::string::npos) << "started from the beginning";
    EXPECT_EQ(hash_in(rest.output), hash_in(whole.output)) << rest.output;
  }

 private:
  ScratchDirectory scratch_;
};

/// What was copied to the node's disk has no name by then; the system frees it with the processes.
TEST_F(Interruption, killed_job_leaves_no_copy_of_its_data) {
  const Ran cut = shell(
      "mkdir disk\n" + train("cut") + " --set data.stage_in=disk & MPIRUN=$!\n" + "await test -e " + dir() +
      "/cut/checkpoints/latest\n"
      "RANKS=$(ranks_of $MPIRUN)\n"
      "for rank in $RANKS; do ls -l /proc/$rank/fd; done | grep -o 'disk/.*images.h5 (deleted)'\n"
      "kill -9 $RANKS $MPIRUN; wait; echo left: $(ls -A disk)");
  EXPECT_NE(cut.output.find("images.h5 (deleted)"), std::string::npos) << "control: " << cut.output;
  EXPECT_NE(cut.output.find("left:\n"), std::string::npos) << cut.output;
}

TEST_F(Interruption, killed_rank_ends_the_job_and_resume_repeats_the_bits) {
  const Ran cut = interrupt("kill -9 $(echo $RANKS | cut -d' ' -f2)");
  if (cut.output.find("ended with 9 ") == std::string::npos) {  // Hydra reports a process ID, not a rank
    EXPECT_NE(cut.output.find("ended with 137"), std::string::npos) << cut.output;
    EXPECT_NE(cut.output.find("rank 1"), std::string::npos) << cut.output;
  }
  const bool told = outcome_says(R"("status": "failed")");  // unless mpirun ended the other rank first
  EXPECT_TRUE(told || outcome_says(R"("status": "running")"));
  expect_exact_resume();
  EXPECT_TRUE(outcome_says(R"("status": "done")"));
}

TEST_F(Interruption, a_launch_that_cannot_start_python_replaces_the_previous_outcome) {
  std::ofstream(dir() + "/train.py") << "pass\n";
  const std::string run = dir() + "/cut";
  const Ran ran =
      shell("mkdir " + run + R"(; echo '{"status": "done"}' >)" + run + "/outcome.json; $L run --run-dir " +
            run + " --python " + dir() + "/missing " + dir() + "/train.py");
  EXPECT_EQ(ran.code, 2) << ran.output;
  EXPECT_TRUE(outcome_says(R"("error": "cannot run)"));
}

TEST_F(Interruption, usr1_through_mpirun_stops_resumably) {
  const Ran cut = interrupt("kill -USR1 $MPIRUN");
  EXPECT_NE(cut.output.find("ended with 75"), std::string::npos) << cut.output;
  EXPECT_NE(cut.output.find("SIGUSR1"), std::string::npos) << cut.output;
  expect_exact_resume();
}

TEST_F(Interruption, term_to_one_rank_stops_all_resumably) {
  const Ran cut = interrupt("kill -TERM $(echo $RANKS | cut -d' ' -f2)");
  EXPECT_NE(cut.output.find("ended with 75"), std::string::npos) << cut.output;
  EXPECT_NE(cut.output.find("asked to stop by SIGTERM"), std::string::npos) << cut.output;
  EXPECT_TRUE(outcome_says(R"("reason": "SIGTERM")"));
  expect_exact_resume();
}

}  // namespace
}  // namespace lockstep::cli::interruption_test
