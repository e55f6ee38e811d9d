// What sbatch options request, in each of their spellings.
#include "slurm/allocation.h"

#include <gtest/gtest.h>

#include <random>

#include "core/error.h"
#include "launch/shell_text.h"
#include "slurm/sbatch_options.h"

namespace lockstep::slurm::allocation_test {
namespace {

Job two_nodes_with(const std::string& line) {
  return {.name = "q", .nodes = 2, .options = single_options({line})};
}

TEST(Allocation, has_one_rank_per_gpu_however_gpus_are_requested) {
  for (const char* line : {"--gres=gpu:4", "--gres nvme:9,gpu:a100:3,gpu:v100", "-G8", "--gpus=a100:8",
                           "--gpus-per-node=4", "--mem=1G -G 8 # -G 2"}) {
    Job job = two_nodes_with(line);
    EXPECT_EQ(allocation_of(job).idle_gpus, 6) << line;
    job.ranks_per_node = default_ranks_per_node(job);
    EXPECT_EQ(allocation_of(job).ranks, 8) << line;
    EXPECT_EQ(allocation_of(job).idle_gpus, 0) << line;
  }
  EXPECT_EQ(default_ranks_per_node(two_nodes_with("--gres=nvme:4")), 1);
  EXPECT_EQ(default_ranks_per_node(two_nodes_with("-n 5")), 3);
  EXPECT_EQ(allocation_of(two_nodes_with("--gpus-per-task=2 --ntasks-per-node=2")).idle_gpus, 4);
  EXPECT_EQ(allocation_of(two_nodes_with("--nodes=2-4")).ranks, 0);
}

TEST(Allocation, gpus_per_task_become_gpus_per_node) {
  const auto translated = [](const std::string& line) {
    Job job = two_nodes_with(line);
    job.ranks_per_node = default_ranks_per_node(job);
    translate_per_gpu_options(job);
    EXPECT_EQ(effective_value(job, "gpus-per-task"), "") << line;
    return effective_value(job, "gpus-per-node");
  };
  EXPECT_EQ(translated("--gpus-per-task=1 --ntasks-per-node=4"), "4");
  EXPECT_EQ(translated("--gpus-per-task a100:2 -n 6"), "a100:6");
  EXPECT_EQ(translated("--gpus-per-task=1 --gres=gpu:4"), "");
  EXPECT_THROW(translated("--gpus-per-task=many"), Error);
}

TEST(Allocation, a_total_of_gpus_becomes_gpus_per_node_and_keeps_its_ranks) {
  const auto requested = [](const std::string& line) {
    Job job = two_nodes_with(line);
    job.ranks_per_node = 0;
    set_nodes(job, "2");
    job.ranks_per_node = default_ranks_per_node(job);
    translate_per_gpu_options(job);
    EXPECT_EQ(effective_value(job, "gpus"), "") << line;
    EXPECT_TRUE(job.variables.at(0).starts_with("SLURM_GPUS=")) << line;
    return effective_value(job, "gpus-per-node") + " for " + std::to_string(allocation_of(job).ranks);
  };
  EXPECT_EQ(requested("--gpus=8"), "4 for 8");
  EXPECT_EQ(requested("-G a100:2"), "a100:1 for 2");
  EXPECT_EQ(requested("--gpus=8 --gpus-per-node=4"), "4 for 8");
  EXPECT_EQ(requested("--gpus=5"), "3 for 5");
  EXPECT_EQ(requested("--gpus=6 --gpus-per-task=2"), "4 for 3");
  EXPECT_EQ(requested("--gpus=5 --ntasks-per-gpu=2"), "3 for 10");
}

TEST(Allocation, a_wide_node_range_requests_cores_instead_of_tasks) {
  Job job = two_nodes_with("--ntasks-per-node=2 -c3");
  set_nodes(job, "1-4");
  EXPECT_EQ(effective_value(job, "ntasks-per-node"), "");
  EXPECT_EQ(effective_value(job, "mincpus"), "6");
  EXPECT_EQ(allocation_of(job).ranks, 8);
  set_nodes(job, "2-4");
  EXPECT_EQ(effective_value(job, "ntasks-per-node"), "2");
}

TEST(SbatchOptions, random_values_survive_quoting_and_random_lines_give_valid_counts) {
  const char* const pieces[] = {"-", "--", "N", "G",  "gres", "gpu", "=", ":",
                                ",", " ",  "'", "\"", "\\",   "#",   "0", "2147483647"};
  std::mt19937 random(1);
  for (int trial = 0; trial < 1000; ++trial) {
    std::string text;
    for (auto left = random() % 9; left > 0; --left) text += pieces[random() % std::size(pieces)];
    EXPECT_EQ(sbatch_value(single_options({"--comment=" + launch::sbatch_quote(text)}), "comment"), text);
    const Job job = two_nodes_with(text);
    EXPECT_EQ(single_options(job.options), job.options) << text;
    EXPECT_GE(default_ranks_per_node(job), 1) << text;
    EXPECT_GE(allocation_of(job).ranks, 0) << text;
  }
}

}  // namespace
}  // namespace lockstep::slurm::allocation_test
