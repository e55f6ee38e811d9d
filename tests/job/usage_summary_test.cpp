// From the records of nodes and launches to the lines at the end of a run.
#include "job/usage/usage_summary.h"

#include <gtest/gtest.h>

#include <fstream>

#include "tests/support/scratch_directory.h"

namespace lockstep::trainer::usage_summary_test {
namespace {

constexpr std::int64_t kGiB = 1 << 30;

/// One hour on a node with 2 ranks, 2 GPUs and 16 cores, of which 3 are busy.
UsageRecord node(const std::string& job, int start, std::int64_t peak_gib) {
  UsageRecord record;
  record.launch = job + "." + std::to_string(start);
  record.job = job;
  record.start = start;
  record.ranks = record.gpus = 2;
  record.cores = 16;
  record.began_s = 1e5 * start;
  record.seconds = 3600;
  record.busy_cores = 3;
  record.cpu_s = 3 * 3600;
  record.gpu_energy_j = 1.8e6;
  record.peak_bytes = peak_gib * kGiB;
  record.available_bytes = 64 * kGiB;
  record.ended = true;
  return record;
}

TEST(UsageLines, cover_all_nodes_and_all_starts_of_the_last_job) {
  const ScratchDirectory run;
  for (const auto& [job, start] : {std::pair{"6", 0}, {"7", 0}, {"7", 1}}) {
    static_cast<void>(archive_usage(run.path()));
    write_node_usage(run.path(), 0, node(job, start, job[0] == '6' ? 50 : 8));
    write_node_usage(run.path(), 2, node(job, start, start == 0 ? 10 : 9));
  }
  write_node_usage(run.path(), 4, node("7", 0, 60));  // cut off from an earlier launch
  std::ofstream(run.path() + "/.usage/node-6.json") << "{\"launch\": ";
  const UsageLines expected{
      {"used", "6.0 of 32 cores, 10.0 GiB of 64.0 GiB of memory per node, 2h00m of 3h00m in 2 starts"},
      {"cost", "8.00 GPU-hours, 64.0 core-hours"},
      {"energy", "2.00 kWh for the GPUs"},
      {"request", "--cpus-per-task=2 --mem=13G --time=2:35:00 for the next job"}};
  EXPECT_EQ(usage_lines(launches_of_last_job(read_usage(run.path())), {true, 5400}), expected);
}

TEST(UsageLines, ask_for_more_memory_after_a_kill_and_for_no_time_before_the_end) {
  UsageRecord killed = node("7", 0, 40);
  killed.ended = false;
  killed.oom_killed = true;
  EXPECT_EQ(usage_lines({killed}, {}).back().second, "--cpus-per-task=2 --mem=128G for the next job");
}

TEST(UsageLines, advise_the_same_cores_if_a_launch_has_not_measured_its_training) {
  const auto cores = [](const std::vector<UsageRecord>& launches, bool is_done) {
    const std::string request = usage_lines(launches, {.is_done = is_done}).back().second;
    return request.substr(0, request.find(' '));
  };
  const UsageRecord measured = node("7", 1, 1);
  UsageRecord unmeasured = node("7", 0, 1);
  unmeasured.busy_cores = 0;
  EXPECT_EQ(cores({measured}, true), "--cpus-per-task=2");
  EXPECT_EQ(cores({unmeasured}, true), "--cpus-per-task=2");
  EXPECT_EQ(cores({unmeasured, measured}, false), "--cpus-per-task=2");
  EXPECT_EQ(cores({unmeasured}, false), "--cpus-per-task=8") << "the job may have failed before training";
}

TEST(UsageLines, omit_the_energy_without_a_counter_and_the_request_without_slurm) {
  UsageRecord plain = node("", 0, 1);
  plain.gpu_energy_j = kNotRecorded;
  EXPECT_EQ(usage_lines({plain}, {true}).size(), 2U);
  plain.cpu_energy_j = 36000;
  EXPECT_EQ(usage_lines({plain}, {true}).back().second, "10.0 Wh for all CPUs and DRAM of the nodes");
}

}  // namespace
}  // namespace lockstep::trainer::usage_summary_test
