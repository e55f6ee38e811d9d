#include "launch/ranks/allocation.h"

#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <functional>
#include <sstream>

#include "core/error.h"
#include "core/system/command_output.h"
#include "core/system/gpu_inventory.h"
#include "core/text.h"

namespace lockstep::launch {

namespace {

int leading_number(const std::string& text) {
  return static_cast<int>(std::strtol(text.c_str(), nullptr, 10));
}

}  // namespace

std::vector<int> counts_by_node(const std::string& text) {
  std::vector<int> counts;
  for (const std::string& group : list_items(text)) {
    const std::size_t times = group.find("(x");
    const int nodes = times == std::string::npos ? 1 : leading_number(group.substr(times + 2));
    counts.insert(counts.end(), static_cast<std::size_t>(std::max(nodes, 0)), leading_number(group));
  }
  return counts;
}

std::optional<Allocation> read_allocation(const Variables& variable) {
  const auto text = [&](const char* name) { return std::string(variable(name) ? variable(name) : ""); };
  if (text("SLURM_JOB_ID").empty()) return std::nullopt;
  Allocation allocation{.job = text("SLURM_JOB_ID"),
                        .cpus = counts_by_node(text("SLURM_JOB_CPUS_PER_NODE")),
                        .cpus_per_task = leading_number(text("SLURM_CPUS_PER_TASK")),
                        .gpus_per_task = !text("SLURM_GPUS_PER_TASK").empty() ||
                                         text("SLURM_TRES_PER_TASK").find("gpu") != std::string::npos,
                        .has_gpus = !text("SLURM_GPUS_ON_NODE").empty(),
                        .has_distribution = !text("SLURM_DISTRIBUTION").empty(),
                        .node = text("SLURMD_NODENAME"),
                        .step_tasks = leading_number(text("SLURM_STEP_NUM_TASKS"))};
  // The job's CPUs include the hardware threads that it has asked not to use.
  const bool skips_threads = !text("SLURM_THREADS_PER_CORE").empty() || text("SLURM_HINT") == "nomultithread";
  const std::vector<int> tasks = counts_by_node(text("SLURM_TASKS_PER_NODE"));
  if ((allocation.cpus_per_task > 0 || skips_threads) && tasks.size() == allocation.cpus.size()) {
    for (std::size_t i = 0; i < tasks.size(); ++i) {
      const int usable = tasks[i] * std::max(1, allocation.cpus_per_task);
      allocation.has_spare_cpus |= usable < allocation.cpus[i];
      allocation.cpus[i] = std::min(allocation.cpus[i], usable);
    }
  }
  if (allocation.cpus.empty()) allocation.cpus = {1};
  return allocation;
}

int count_gpu_resources(const std::string& resources, const std::string& gpu_type) {
  const std::string prefix = gpu_type.empty() ? "gpu:" : "gpu:" + gpu_type + ":";
  int count = 0;
  for (std::string entry : list_items(resources)) {
    entry = entry.substr(0, entry.find('('));
    if (entry.starts_with(prefix))
      count += static_cast<int>(std::strtol(entry.c_str() + entry.rfind(':') + 1, nullptr, 10));
  }
  return count;
}

std::vector<int> gpus_of_node_groups(const std::string& job_details) {
  std::vector<int> counts;
  std::istringstream lines(job_details);
  for (std::string line; std::getline(lines, line);) {
    const std::size_t resources = line.find(" GRES=");
    if (line.find(" CPU_IDs=") != std::string::npos && resources != std::string::npos)
      counts.push_back(count_gpu_resources(line.substr(line.find('=', resources) + 1)));
  }
  return counts;
}

int gpus_per_node(const Allocation& allocation) {
  constexpr double kPatience_s = 30;
  const auto answer = command_output({"scontrol", "--details", "show", "job", allocation.job}, kPatience_s);
  const std::vector<int> counts = gpus_of_node_groups(answer ? answer->text : "");
  if (counts.empty()) return allocated_gpus();
  if (std::ranges::adjacent_find(counts, std::not_equal_to()) != counts.end())
    throw Error(Fault::config, "the nodes of job " + allocation.job + " have different numbers of GPUs",
                "allocate them with --gpus-per-node");
  return counts.front();
}

}  // namespace lockstep::launch
