// The job steps of `-n` in allocations of several shapes. tests/cluster/slurm_ranks.py runs them on a real
// Slurm.
#include "launch/ranks/launch_command.h"

#include <gtest/gtest.h>

#include <algorithm>

namespace lockstep::launch::launch_command_test {
namespace {

std::optional<Allocation> allocation_of(const std::map<std::string, std::string>& variables) {
  return read_allocation([&](const char* name) {
    const auto found = variables.find(name);
    return found == variables.end() ? nullptr : found->second.c_str();
  });
}

/// The options that depend on the allocation.
std::string layout(int ranks, const Allocation& allocation, bool one_node = false, int gpus = 0) {
  std::string text;
  for (const std::string& word : srun_command(ranks, one_node, allocation, gpus, "pmix").words)
    for (const char* start : {"--nodes", "--ntasks-per", "--cpus", "--gpus", "--over"})
      if (word.starts_with(start)) text += (text.empty() ? "" : " ") + word;
  return text;
}

TEST(ReadAllocation, expands_the_lists_and_counts_only_the_cpus_of_tasks) {
  EXPECT_FALSE(allocation_of({{"SLURM_NTASKS", "2"}}));
  std::map<std::string, std::string> job{
      {"SLURM_JOB_ID", "7"}, {"SLURM_JOB_CPUS_PER_NODE", "16(x2),8"}, {"SLURM_TASKS_PER_NODE", "2(x2),1"}};
  EXPECT_EQ(allocation_of(job)->cpus, (std::vector{16, 16, 8}));
  job["SLURM_CPUS_PER_TASK"] = "4";
  EXPECT_EQ(allocation_of(job)->cpus, (std::vector{8, 8, 4}));
}

TEST(ReadAllocation, finds_the_gpus_of_each_group_of_nodes) {
  const std::string details =
      "   JOB_GRES=gpu:7\n"
      "     Nodes=n[1-2] CPU_IDs=0-3 Mem=0 GRES=gpu:a100:2(IDX:0,2),nic:1(IDX:0)\n"
      "     Nodes=n3 CPU_IDs=0 Mem=0 GRES=gpu:a100:2(IDX:0-1),gpu:v100:1(IDX:2)\n"
      "     Nodes=n4 CPU_IDs=0 Mem=0 GRES=\n";
  EXPECT_EQ(gpus_of_node_groups(details), (std::vector{2, 3, 0}));
}

TEST(SrunCommand, divides_the_cpus_among_the_ranks) {
  const Allocation two_nodes{.job = "7", .cpus = {8, 8}};
  EXPECT_EQ(layout(1, two_nodes), "--nodes=1 --ntasks-per-node=1 --cpus-per-task=8");
  EXPECT_EQ(layout(3, two_nodes), "--nodes=2 --cpus-per-task=4");
  EXPECT_EQ(layout(8, two_nodes), "--nodes=2 --ntasks-per-node=4 --cpus-per-task=2");
  EXPECT_EQ(layout(8, two_nodes, true), "--nodes=1 --ntasks-per-node=8 --cpus-per-task=1");
  EXPECT_EQ(layout(17, two_nodes), "--nodes=2 --overcommit");
  EXPECT_EQ(layout(6, {.job = "7", .cpus = {4, 2}}), "--nodes=2 --cpus-per-task=1");
  EXPECT_EQ(layout(1, {.job = "7", .cpus = {8}, .cpus_per_task = 2}),
            "--nodes=1 --ntasks-per-node=1 --cpus-per-task=2");
}

TEST(SrunCommand, shows_each_rank_all_gpus_of_its_node) {
  EXPECT_EQ(layout(4, {.job = "7", .cpus = {8}, .cpus_per_task = 8, .gpus_per_task = true}, false, 4),
            "--nodes=1 --ntasks-per-node=4 --cpus-per-task=2 --gpus-per-node=4");
}

TEST(SrunCommand, drops_the_gpu_binding_that_sbatch_derives_from_gpus_per_task) {
  const LaunchCommand command = srun_command(2, false, {.job = "7", .cpus = {8}}, 2, "pmix");
  for (const char* name : {"SLURM_TRES_BIND", "SLURM_GPU_BIND"})
    EXPECT_TRUE(command.of_launcher.contains(name) && !command.of_launcher.at(name)) << name;
}

TEST(SrunCommand, fills_one_socket_after_the_other_only_with_gpus) {
  std::map<std::string, std::string> job{{"SLURM_JOB_ID", "7"}, {"SLURM_JOB_CPUS_PER_NODE", "8"}};
  const auto fills = [&] {
    return std::ranges::count(srun_command(4, false, *allocation_of(job), 0, "pmix").words,
                              "--distribution=*:block");
  };
  EXPECT_EQ(fills(), 0);
  job["SLURM_GPUS_ON_NODE"] = "4";
  EXPECT_EQ(fills(), 1);
  job["SLURM_DISTRIBUTION"] = "block:cyclic";
  EXPECT_EQ(fills(), 0);
  job.erase("SLURM_DISTRIBUTION");
  job.insert({{"SLURM_CPUS_PER_TASK", "1"}, {"SLURM_TASKS_PER_NODE", "4"}});
  EXPECT_EQ(fills(), 0) << "all ranks would be on the first half of a whole node";
}

TEST(SrunCommand, an_overlapping_step_asks_for_the_gpus_of_each_node) {
  const Allocation step{.job = "7", .cpus = {8, 8}, .has_gpus = true, .step_tasks = 2};
  const LaunchCommand command = srun_command(8, false, step, 4, "pmix");
  EXPECT_EQ(std::ranges::count(command.words, "--gpus-per-node=4"), 1);
  EXPECT_TRUE(command.of_launcher.contains("SLURM_GPUS") && !command.of_launcher.at("SLURM_GPUS"));
}

}  // namespace
}  // namespace lockstep::launch::launch_command_test
