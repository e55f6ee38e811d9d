// A rank that is killed or stands still under any rule of synchronisation: the job ends soon, with the exit
// code that docs/reference/run-files.md gives, and says which rank it was.
#include <gtest/gtest.h>

#include <fstream>
#include <string>
#include <vector>

#include "tests/support/shell.h"
#include "tests/support/slow_machine.h"
#include "tests/support/tiny_run.h"
#include "trainer/sync/registry.h"

namespace lockstep::cli::lost_rank_test {
namespace {

class LostRank : public testing::TestWithParam<std::string> {
 protected:
  LostRank() {
    const std::string& dir = scratch_.path();
    trainer::write_tiny_images(dir + "/images.h5");
    std::ofstream(dir + "/c.yaml") << "model: {name: mlp}\n"
                                   << "data: {files: [" << dir << "/images.h5]}\n"
                                   << "batch: {global: 16}\n"
                                   << "train: {steps: 100000000}\n"
                                   << "rate: {peak: 1e-6}\n"  // no rule diverges
                                   << "device: reference\n"
                                   << "run: {log_every: 1}\n"
                                   << "sync: {name: " << GetParam() << ", period: 2}\n";
  }

  /// Trains on four ranks without end, and sends `signal` to the last one after some steps.
  [[nodiscard]] Ran lose(const std::string& signal, int deadline_s) const {
    return shell("$MPI -n 4 $L train " + scratch_.file("c.yaml") +
                 " --run-dir run --set run.deadline_s=" + std::to_string(deadline_s) + " & MPIRUN=$!\n" +
                 "await grep -qs '\"step\":20,' run/metrics.jsonl && kill -" + signal +
                 " $(ranks_of $MPIRUN | tail -n 1) && echo signal sent\n"
                 "SECONDS=0; wait $MPIRUN; echo ended with $? after $SECONDS s");
  }

 private:
  ScratchDirectory scratch_;
};

TEST_P(LostRank, killed_ends_the_job_and_is_named) {
  const Ran ran = lose("KILL", kNever_s);
  EXPECT_EQ(ran.code, 0) << "the job hung";
  if (ran.output.find("ended with 9 after") != std::string::npos)
    return;  // Hydra reports a process ID, not a rank
  const bool by_launcher = ran.output.find("ended with 137 after") != std::string::npos;
  const bool by_other_rank = ran.output.find("ended with 4 after") != std::string::npos;
  EXPECT_TRUE(by_launcher || by_other_rank) << ran.output;  // whichever saw it first
  EXPECT_NE(ran.output.find("rank 3"), std::string::npos) << ran.output;
}

TEST_P(LostRank, paused_ends_the_job_and_is_named) {
  Ran ran;
  with_growing_margin([&](int factor) {
    ran = lose("STOP", 3 * factor);
    // The signal follows the first steps, which a deadline may have prevented.
    return missed_deadline_if(ran.output.find("signal sent") == std::string::npos);
  });
  EXPECT_EQ(ran.code, 0) << "the job hung";
  EXPECT_NE(ran.output.find("ended with 4 after"), std::string::npos) << ran.output;
  EXPECT_NE(ran.output.find("rank 3 did not respond"), std::string::npos) << ran.output;
}

std::vector<std::string> all_rules() {
  std::vector<std::string> names;
  for (const trainer::SyncRegistry::Row& row : trainer::synchronisers().rows()) names.emplace_back(row.name);
  return names;
}

INSTANTIATE_TEST_SUITE_P(EveryRule, LostRank, testing::ValuesIn(all_rules()),
                         [](const auto& row) { return row.param; });
INSTANTIATE_TEST_SUITE_P(Asynchronous, LostRank,
                         testing::Values("hybrid, hybrid: {asynchronous: true, groups: 3, servers: 1}"),
                         [](const auto&) { return "server"; });

}  // namespace
}  // namespace lockstep::cli::lost_rank_test
