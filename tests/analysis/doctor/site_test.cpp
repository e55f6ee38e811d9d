// The settings of a Slurm site, in the formats of scontrol and of the cgroup file systems.
#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>

#include "analysis/doctor/resources.h"
#include "analysis/doctor/slurm_settings.h"
#include "tests/analysis/doctor/places.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::doctor::site_test {
namespace {

const SlurmSettings kUsual{
    .config =
        "KillOnBadExit           = 0\nKillWait                = 30 sec\n"
        "PreemptType             = preempt/partition_prio\n"
        "ProctrackType           = proctrack/cgroup\nWaitTime                = 0 sec\n",
    .job = "JobId=2 JobName=q\n   Requeue=1 Restarts=0 BatchFlag=1 Reboot=0\n",
    .partition = "PartitionName=debug\n   GraceTime=0 Hidden=NO\n   PreemptMode=REQUEUE\n",
    .reachable = true};

SlurmSettings with(const std::string& from, const std::string& to, SlurmSettings slurm = kUsual) {
  for (std::string* text : {&slurm.config, &slurm.job, &slurm.partition})
    if (const std::size_t at = text->find(from); at != std::string::npos) text->replace(at, from.size(), to);
  return slurm;
}
bool notes(const SlurmSettings& slurm, const std::string& problem, const std::string& remedy) {
  const Finding found = assess_slurm(slurm);
  return found.state == State::note && holds(found.value, problem) && holds(found.cure, remedy);
}
bool passes(const SlurmSettings& slurm) { return assess_slurm(slurm).state == State::ok; }

TEST(SlurmSettings, that_lose_work_are_notes_with_a_remedy) {
  EXPECT_TRUE(passes(kUsual));
  EXPECT_TRUE(holds(assess_slurm({}).value, "not checked"));
  EXPECT_TRUE(notes(with("30 sec", "5 sec"), "KillWait=5", "--signal=USR1"));
  EXPECT_TRUE(notes(with("Requeue=1", "Requeue=0"), "Requeue=0", "--requeue"));
  EXPECT_TRUE(passes(with("Requeue=1 Restarts=0 BatchFlag=1", "Requeue=0 BatchFlag=0")));
  const SlurmSettings cancels = with("=REQUEUE", "=CANCEL");
  EXPECT_TRUE(notes(cancels, "PreemptMode=CANCEL", "--run-dir"));
  EXPECT_TRUE(passes(with("GraceTime=0", "GraceTime=60", cancels)));
  SlurmSettings slow = kUsual;
  slow.save_s = 40;
  EXPECT_TRUE(notes(slow, "needs 85 s", "periodically"));
}

TEST(SlurmSettings, that_our_batch_script_overcomes_matter_only_without_it) {
  SlurmSettings kills = with("= 0 sec", "= 10 sec");
  EXPECT_TRUE(notes(kills, "WaitTime", "--wait=0"));
  kills.supervised = true;
  EXPECT_TRUE(passes(kills));
  SlurmSettings wrapped = kUsual;
  wrapped.reachable = false;
  EXPECT_TRUE(notes(wrapped, "proctrack/cgroup", "LOCKSTEP_STOP_FILE"));
  EXPECT_TRUE(passes(with("/cgroup", "/linuxproc", wrapped)));
}

TEST(MemoryLimit, is_the_lowest_of_the_task_its_step_and_its_job) {
  const ScratchDirectory root;
  const auto write = [&](const std::string& name, const std::string& text) {
    std::filesystem::create_directories(std::filesystem::path(root.path() + name).parent_path());
    std::ofstream(root.path() + name) << text << '\n';
  };
  write("/proc/self/cgroup", "0::/job_7/step_0");
  write("/sys/fs/cgroup/job_7/step_0/memory.max", "max");
  EXPECT_EQ(cgroup_memory_limit(root.path()), 0);
  write("/sys/fs/cgroup/job_7/memory.max", "4096");
  EXPECT_EQ(cgroup_memory_limit(root.path()), 4096);
  write("/proc/self/cgroup", "4:memory:/job_7/step_0\n0::/");
  write("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712");
  EXPECT_EQ(cgroup_memory_limit(root.path()), 0);
  write("/sys/fs/cgroup/memory/job_7/step_0/memory.limit_in_bytes", "8192");
  EXPECT_EQ(cgroup_memory_limit(root.path()), 8192);
}

TEST(MemoryLimit, is_shared_by_the_ranks_of_a_node) {
  const auto limits = answers_of<MemoryLimits>({{kMemoryPerRank, 0}, {kMemoryPerRank, 0}, {}});
  const Finding found = assess_memory(limits, places_of({"n1", "n2", "n2"}), true);
  EXPECT_EQ(found.state, State::note);
  EXPECT_TRUE(holds(found.value, "on n2") && holds(found.cure, "--mem")) << found.value;
  EXPECT_EQ(assess_memory(limits, places_of({"n1", "n2", "n3"}), true).state, State::ok);
  EXPECT_EQ(assess_memory(limits, places_of({"n1", "n2", "n2"}), false).state, State::ok);
  const auto space = answers_of<MemoryLimits>({{0, kMemoryPerRank}});
  EXPECT_TRUE(holds(assess_memory(space, places_of({"n1"}), true).cure, "VSizeFactor"));
}

}  // namespace
}  // namespace lockstep::doctor::site_test
