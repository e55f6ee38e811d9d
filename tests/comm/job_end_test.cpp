// A rank that dies, stops, leaves or fails ends the whole MPI job within seconds, and somebody says which
// rank it was.
#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>
#include <sstream>
#include <string>
#include <tuple>

#include "comm/failure/report.h"
#include "comm/transport/mpi_options.h"
#include "core/system/host_name.h"
#include "tests/comm/endings.h"

namespace lockstep::job_end_test {
namespace {

using lockstep::testing::Ending;

const std::string kEndingRanks = lockstep::build_path("tests/comm/test_ending_ranks");

/// `more`: a schedule, and a folder for flight records.
Ending run(int ranks, const std::string& how, const std::string& deadline_s, const std::string& more = "") {
  return lockstep::testing::run_ranks(kEndingRanks, ranks, how + " " + deadline_s + " " + more);
}

/// A deadline that the job must not wait for.
const std::string kNever = std::to_string(kNever_s);

TEST(JobEnd, healthy_ranks_end_with_zero) {
  const Ending ending = run(3, "no", kNever);
  EXPECT_EQ(ending.exit_code, 0) << ending.output;
  EXPECT_TRUE(ending.says("all steps done")) << ending.output;
}

TEST(JobEnd, killed_rank_ends_the_job_and_is_named) {
  const Ending ending = run(3, "kill", kNever);
  EXPECT_TRUE(ending.ended_by_lost_rank()) << "exit code " << ending.exit_code << "\n" << ending.output;
  EXPECT_LT(ending.seconds, kHung_s);
  EXPECT_TRUE(ending.says("rank 2") || ending.ended_by_hydra()) << ending.output;
}

/// Hides the end of a rank from Hydra, which would kill the others before they can report it.
const std::string kHiddenFromHydra =
    R"(sh -c '[ -n "$MPI_LOCALNRANKS" ] || exec "$@"; "$@"; sleep 3600' sh )" + kEndingRanks;

/// srun leaves the others alone when a rank dies; so does an mpirun that is told to.
TEST(JobEnd, others_miss_a_killed_rank_where_the_launcher_leaves_them_alone) {
  for (const int ranks : {2, 4}) {
    const Ending ending =
        lockstep::testing::run_ranks(kHiddenFromHydra, ranks, "kill " + kNever,
                                     "OMPI_MCA_orte_enable_recovery=1 PRTE_MCA_prte_enable_recovery=1");
    const std::string last = std::to_string(ranks - 1);
    EXPECT_LT(ending.seconds, kHung_s);
    EXPECT_TRUE(ending.says("rank 0: communication error: rank " + last + " was lost: its process "))
        << ending.output;
    EXPECT_TRUE(ending.says(" on " + lockstep::this_host() + " terminated unexpectedly")) << ending.output;
  }
}

TEST(JobEnd, rank_that_exits_silently_ends_the_job_and_is_named) {
  const Ending ending = lockstep::testing::run_ranks(kHiddenFromHydra, 3, "exit " + kNever);
  EXPECT_NE(ending.exit_code, 0) << ending.output;
  EXPECT_LT(ending.seconds, kHung_s);
  EXPECT_TRUE(ending.says("rank 2")) << ending.output;
}

TEST(JobEnd, stopped_rank_is_named_once_as_not_answering) {
  const Ending ending = run(3, "stop", "3");
  EXPECT_EQ(ending.exit_code, 4) << ending.output;
  EXPECT_LT(ending.seconds, kHung_s);
  const std::string waited = "ring all-reduce (sequence 6, bucket 0, 400000 bytes) waited ";
  ASSERT_TRUE(ending.says(waited)) << ending.output;
  const double waited_s = std::stod(ending.output.substr(ending.output.find(waited) + waited.size()));
  EXPECT_TRUE(waited_s >= 3 && waited_s < ending.seconds) << ending.output;
  EXPECT_TRUE(ending.says("for rank 2: rank 2 did not respond")) << ending.output;
  EXPECT_TRUE(ending.says("raise run.deadline_s")) << ending.output;
  EXPECT_EQ(ending.count("communication error"), 1) << ending.output;
}

TEST(JobEnd, late_rank_is_named_with_its_place) {
  for (const int ranks : {2, 4}) {
    const Ending ending = run(ranks, "late", "3");
    const std::string last = std::to_string(ranks - 1);
    EXPECT_EQ(ending.exit_code, 4) << ending.output;
    EXPECT_LT(ending.seconds, kHung_s);
    EXPECT_TRUE(ending.says("for rank " + last + ": rank " + last +
                            " has not advanced beyond sequence 5 in ring all-reduce"))
        << ending.output;
    EXPECT_EQ(ending.count("communication error"), 1) << ending.output;
  }
}

TEST(JobEnd, expired_wait_leaves_the_calls_and_stacks_of_all_ranks) {
  const lockstep::ScratchDirectory scratch;
  const Ending ending = run(3, "late", "3", "ring " + scratch.path());
  const std::string folder = scratch.path() + "/flight-records";
  EXPECT_TRUE(ending.says(folder + "/rank-*.jsonl")) << ending.output;
  EXPECT_TRUE(ending.says("misbehave < comm::sum_steps)")) << ending.output;
  for (const int rank : {0, 1, 2}) {
    std::ifstream file(folder + "/rank-" + std::to_string(rank) + ".jsonl");
    std::stringstream text;
    text << file.rdbuf();
    const std::string record = text.str();
    EXPECT_NE(record.find(R"("sequence":5,"operation":"ring all-reduce","type":"f32","count":100000)"),
              std::string::npos)
        << rank << record;
    EXPECT_EQ(record.find(R"("sequence":6)") != std::string::npos, rank != 2) << record;
    EXPECT_EQ(record.find("misbehave") != std::string::npos, rank == 2) << record;
    EXPECT_NE(record.find("sum_steps"), std::string::npos) << record;
  }
}

/// Rank 0 would decide the election, and wherever the tree begins, some of the others are inner nodes.
TEST(JobEnd, stopped_ranks_are_all_named_and_only_some_others_write_records) {
  const lockstep::ScratchDirectory scratch;
  const Ending ending = run(15, "stop_several", "5", "ring " + scratch.path());
  EXPECT_EQ(ending.exit_code, 4) << ending.output;
  EXPECT_TRUE(ending.says("for ranks 0, 3, 6, 9 and 12: rank 0 did not respond")) << ending.output;
  EXPECT_EQ(ending.count("communication error"), 1) << ending.output;
  EXPECT_LE(std::ranges::distance(std::filesystem::directory_iterator(scratch.file("flight-records"))), 9);
}

TEST(JobEnd, rank_that_never_starts_does_not_hold_the_others) {
  const Ending ending = run(3, "unborn", kNever);
  EXPECT_TRUE(ending.exit_code == 4 || ending.ended_by_hydra()) << ending.output;
  EXPECT_LT(ending.seconds, kHung_s);
  EXPECT_EQ(ending.count("MPI has not connected all ranks within 2 s"), 1) << ending.output;
  EXPECT_TRUE(ending.says("rank 0: the job did not start within 4 s")) << ending.output;
}

TEST(JobEnd, start_and_end_have_the_deadline_unless_no_job_could_meet_it) {
  EXPECT_EQ(comm::mpi_options_with_deadline(1000).start_s, 1000);
  EXPECT_EQ(comm::mpi_options_with_deadline(1000).farewell_s, 1000);
  EXPECT_GE(comm::mpi_options_with_deadline(0.001).start_s, 10);
}

TEST(JobEnd, rank_that_never_comes_to_the_end_does_not_hold_the_others) {
  const Ending ending = run(2, "linger", "3");
  EXPECT_NE(ending.exit_code, 0) << ending.output;
  EXPECT_LT(ending.seconds, kHung_s);
  EXPECT_TRUE(ending.says("rank 1: not all ranks reached shutdown within 3 s")) << ending.output;
}

TEST(JobEnd, ranks_at_the_end_leave_the_word_to_one_that_fails) {
  const Ending ending = run(3, "refuse", kNever);
  EXPECT_EQ(ending.exit_code, 2) << ending.output;
  EXPECT_TRUE(ending.says("rank 0: config error: no such setting")) << ending.output;
  EXPECT_EQ(ending.count("error:"), 1) << ending.output;
  EXPECT_FALSE(ending.says("reached shutdown")) << ending.output;
}

TEST(JobEnd, lone_rank_ends_with_its_code_and_no_banner) {
  const Ending ending = run(1, "throw", kNever);
  EXPECT_EQ(ending.exit_code, 3) << ending.output;
  EXPECT_FALSE(ending.says("MPI_ABORT")) << ending.output;
}

TEST(JobEnd, rank_that_throws_ends_the_job_with_its_message_and_code) {
  const Ending ending = run(3, "throw", kNever);
  EXPECT_EQ(ending.exit_code, 3) << ending.output;
  EXPECT_LT(ending.seconds, kHung_s);
  EXPECT_TRUE(ending.says("rank 2: data error: label 12 is out of range; use 12 classes")) << ending.output;
  EXPECT_EQ(ending.count("error:"), 1) << ending.output;
}

// ---- ranks that call different things: told long before the deadline, for all ranks

struct Misuse {
  std::string how;
  std::string told;
};
const Misuse kMisuses[] = {{"count", "SUM of 90000 f32 (bucket 0)"},
                           {"type", "SUM of 100000 i32 (bucket 0)"},
                           {"call", "broadcast of 100000 f32"},
                           {"barrier", "barrier of 2 u8"}};

std::string with_sum(std::string text, const std::string& name) {
  if (const auto at = text.find("SUM"); at != std::string::npos) text.replace(at, 3, name);
  return text;
}

const std::pair<const char*, const char*> kSchedules[] = {
    {"ring", "ring all-reduce"}, {"shared", "shared-memory all-reduce"}, {"library", "library all-reduce"}};

class JobMisuse : public ::testing::TestWithParam<std::tuple<int, int>> {};
INSTANTIATE_TEST_SUITE_P(Table, JobMisuse, ::testing::Combine(::testing::Range(0, 3), ::testing::Range(0, 4)),
                         [](const auto& each) {
                           return kSchedules[std::get<0>(each.param)].first +
                                  ("_" + kMisuses[std::get<1>(each.param)].how);
                         });

TEST_P(JobMisuse, rank_that_calls_something_else_is_told_before_anything_hangs_or_is_summed) {
  const auto& [schedule, name] = kSchedules[std::get<0>(GetParam())];
  const Misuse& misuse = kMisuses[std::get<1>(GetParam())];
  const Ending ending = run(3, misuse.how, kNever, schedule);
  EXPECT_EQ(ending.exit_code, 4) << ending.output;
  EXPECT_TRUE(ending.says("ranks call different collectives at sequence 6: ranks 0 and 1 call " +
                          std::string(name) + " of 100000 f32 (bucket 0); rank 2 calls " +
                          with_sum(misuse.told, name)))
      << ending.output;
}

}  // namespace
}  // namespace lockstep::job_end_test
