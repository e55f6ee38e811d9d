// What the wrapper of a job's rank reads after a failure. tests/slurm/wrapper_test.cpp runs the wrapper.
#include "launch/ranks/job_rank.h"

#include <gtest/gtest.h>

#include <fstream>
#include <sstream>

#include "tests/support/scratch_directory.h"

namespace lockstep::launch::job_rank_test {
namespace {

TEST(JobRank, waits_only_while_another_rank_is_alive_and_may_save) {
  const ScratchDirectory run;
  const JobRank rank(run.path() + "/.exit-7");
  std::ofstream(run.path() + "/.exit-7.ended-1") << "";
  EXPECT_FALSE(rank.another_rank_may_save(2));
  std::ofstream(run.path() + "/.rescue-5-1") << "";
  EXPECT_TRUE(rank.another_rank_may_save(2));
  std::ofstream(run.path() + "/.exit-7.ended-0") << "";
  EXPECT_FALSE(rank.another_rank_may_save(2));
}

TEST(JobRank, finds_an_exceeded_memory_limit_in_both_versions_of_cgroups) {
  const auto exceeded = [](const std::string& line, const std::string& file, int kills) {
    const ScratchDirectory root;
    std::filesystem::create_directories(std::filesystem::path(root.path() + file).parent_path());
    std::ofstream(root.path() + file) << "oom_kill_disable 1\noom_kill " << kills << "\n";
    std::istringstream groups("3:cpuset:/other\n" + line + "\n");
    return exceeded_memory_limit(groups, root.path());
  };
  const std::string group = "/slurm/job_7/step_0/task_0";
  EXPECT_TRUE(exceeded("0::" + group, group + "/memory.events", 1));
  EXPECT_TRUE(exceeded("4:memory:" + group, "/memory" + group + "/memory.oom_control", 10));
  EXPECT_FALSE(exceeded("0::" + group, group + "/memory.events", 0));
  EXPECT_FALSE(exceeded("0::/user.slice", "/user.slice/memory.events", 1)) << "not the limit of a job";
}

}  // namespace
}  // namespace lockstep::launch::job_rank_test
