// Asking Slurm, and any other program, never takes longer than one is willing to wait.
#include "core/system/slurm_queue.h"

#include <gtest/gtest.h>

#include <chrono>

#include "core/system/command_output.h"
#include "tests/support/slow_machine.h"

namespace lockstep::slurm_queue_test {
namespace {

// As Slurm 22.05 prints it.
constexpr const char* kShown =
    "JobId=7 JobName=a EndTime=1 JobState=FAILED\n"
    "   UserId=user(1000) GroupId=user(1000) MCS_label=N/A\n"
    "   JobState=RUNNING Reason=None Dependency=(null)\n"
    "   RunTime=00:00:04 TimeLimit=00:05:00 TimeMin=N/A\n"
    "   StartTime=1797612045 EndTime=1797612345 Deadline=N/A\n";

TEST(SlurmRecord, holds_state_and_end_and_no_words_of_the_name) {
  const SlurmRecord record = read_slurm_record(kShown);
  EXPECT_EQ(record.state, "RUNNING");
  EXPECT_EQ(record.end, 1797612345);
  EXPECT_FALSE(record.over());
}

TEST(SlurmRecord, without_an_end_says_none) {
  EXPECT_FALSE(read_slurm_record("\n   StartTime=1797612045 EndTime=Unknown Deadline=N/A\n").end);
  EXPECT_FALSE(read_slurm_record("").end);
}

TEST(SlurmRecord, of_a_job_that_ended_or_waits_again_is_over) {
  for (const char* state : {"", "COMPLETED", "NODE_FAIL", "PENDING"}) EXPECT_TRUE(SlurmRecord{state}.over());
  for (const char* state : {"COMPLETING", "SUSPENDED", "CONFIGURING"})
    EXPECT_FALSE(SlurmRecord{state}.over()) << "may still write";
}

TEST(CommandOutput, gives_text_and_exit_code) {
  const auto answer = command_output({"sh", "-c", "echo out; echo err >&2; exit 3"}, kHung_s);
  ASSERT_TRUE(answer);
  EXPECT_EQ(answer->text, "out\nerr\n");
  EXPECT_EQ(answer->exit_code, 3);
  EXPECT_FALSE(command_output({"no-such-program-anywhere"}, kHung_s));
}

/// The sleeper keeps the pipe open after its parent has gone; or it says nothing more and lives on.
TEST(CommandOutput, gives_up_on_a_program_that_does_not_answer) {
  for (const char* words : {"sleep 3600 & exit 0", "echo hello; sleep 3600", "exec >&- 2>&-; sleep 3600"}) {
    const auto start = std::chrono::steady_clock::now();
    EXPECT_FALSE(command_output({"sh", "-c", words}, 0.2)) << words;
    EXPECT_LT(std::chrono::steady_clock::now() - start, std::chrono::seconds(kHung_s)) << words;
  }
}

}  // namespace
}  // namespace lockstep::slurm_queue_test
