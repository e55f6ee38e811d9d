#include "slurm/allocation.h"

#include <algorithm>
#include <cctype>
#include <cstdint>
#include <limits>

#include "core/error.h"
#include "core/excerpt.h"
#include "core/text.h"
#include "launch/shell_text.h"
#include "slurm/sbatch_options.h"
#include "slurm/site.h"

namespace lockstep::slurm {
namespace {

/// The count that `text` holds, else `fallback`: sbatch itself reports malformed values.
int count_in(const std::string& text, int fallback) {
  const int count = parse_number<int>(text).value_or(-1);
  return count >= 0 ? count : fallback;
}

int saturated(std::int64_t count) {
  return static_cast<int>(std::clamp<std::int64_t>(count, 0, std::numeric_limits<int>::max()));
}

int per_node(std::int64_t total, std::int64_t nodes) { return saturated((total + nodes - 1) / nodes); }

/// The GPUs in a list such as "4", "a100:2,v100:1" or, for --gres, "gpu:a100:4,nvme:1".
std::int64_t gpus_in(const Job& job, const std::string& option) {
  std::int64_t gpus = 0;
  for (const std::string& item : list_items(effective_value(job, option)))
    if (option != "gres" || item == "gpu" || item.starts_with("gpu:"))
      gpus += count_in(item.substr(item.rfind(':') + 1), 1);
  return saturated(gpus);
}

int training_nodes(const Job& job) {
  if (job.elastic()) return job.nodes;
  const std::string range = effective_value(job, "nodes");
  return std::max(1, count_in(range.substr(0, range.find('-')), 1));
}

/// GPUs of the whole job that are requested independently of its ranks.
std::int64_t job_gpus(const Job& job) {
  return std::max(gpus_in(job, "gpus"),
                  training_nodes(job) * std::max(gpus_in(job, "gpus-per-node"), gpus_in(job, "gres")));
}

/// Removes an sbatch option that is converted into others. The variable that Slurm would set for the option
/// is kept for the ranks, because a script may read it.
void drop_option(Job& job, const std::string& name) {
  const auto value = sbatch_value(job.options, name);
  if (!value) return;
  std::string variable = "SLURM_" + name;
  for (char& c : variable)
    c = c == '-' ? '_' : static_cast<char>(std::toupper(static_cast<unsigned char>(c)));
  job.variables.push_back(variable + "=" + *value);
  std::erase_if(job.options, [&](const std::string& option) { return sbatch_name(option) == name; });
}

/// Returns the size of the partition's nodes that have the requested type of GPU.
PartitionShape shape_for(const Job& job) {
  if (!effective_value(job, "clusters").empty()) return {};
  std::string type;
  for (const std::string option : {"gpus", "gpus-per-node", "gpus-per-task"})
    if (const std::string value = effective_value(job, option); value.find(':') != std::string::npos)
      type = value.substr(0, value.find(':'));
  return inspect_partition(effective_value(job, "partition"), type);
}

/// Converts --gpus into GPUs per node. If the total cannot be divided equally, the job requests the larger
/// share on every node and keeps its number of ranks.
void translate_total_gpus(Job& job) {
  const std::string value = effective_value(job, "gpus");
  const int nodes = training_nodes(job);
  const std::int64_t total = gpus_in(job, "gpus");
  const bool has_range = effective_value(job, "nodes").find('-') != std::string::npos;
  const bool has_several_types = value.find(',') != std::string::npos;
  if (total < nodes || has_range || has_several_types || (nodes == 1 && !job.elastic())) return;
  if (gpus_in(job, "gpus-per-node") + gpus_in(job, "gres") > 0) {
    if (job_gpus(job) == total) drop_option(job, "gpus");
    return;
  }
  const std::int64_t per_task = std::max<std::int64_t>(1, gpus_in(job, "gpus-per-task"));
  const std::int64_t each = per_node(total / per_task, nodes) * per_task;
  if (each * nodes != total) {
    if (job.elastic() || !sbatch_value(job.options, "gpus")) return;
    const bool has_ranks = job.ranks_per_node > 0 || sbatch_value(job.options, "ntasks-per-node") ||
                           sbatch_value(job.options, "ntasks");
    const std::int64_t per_gpu = count_in(effective_value(job, "ntasks-per-gpu"), 1);
    if (!has_ranks) job.options.push_back("--ntasks=" + std::to_string(total / per_task * per_gpu));
  }
  drop_option(job, "gpus");
  const std::string type = value.substr(0, value.rfind(':') + 1);
  job.options.push_back("--gpus-per-node=" + launch::sbatch_quote(type + std::to_string(each)));
}

/// Removes an option from `job` and returns its count; 0 if it is absent.
std::int64_t take_count(Job& job, const std::string& name) {
  const auto value = sbatch_value(job.options, name);
  if (!value) return 0;
  const int count = count_in(*value, 0);
  if (count == 0)
    throw Error(Fault::config, "--" + name + " '" + excerpt(*value) + "' is not a valid count",
                "give a positive integer");
  drop_option(job, name);
  return count;
}

/// --gpus-per-task confines each rank to its own GPU, and NCCL then cannot open those of its neighbours.
void translate_gpus_per_task(Job& job) {
  const auto value = sbatch_value(job.options, "gpus-per-task");
  if (!value) return;
  const std::int64_t ranks = allocation_of(job).ranks_per_node;
  std::string request;
  for (const std::string& item : list_items(*value)) {
    const std::size_t count_at = item.rfind(':') + 1;
    const int count = count_in(item.substr(count_at), 0);
    if (count == 0)
      throw Error(Fault::config, "--gpus-per-task '" + excerpt(*value) + "' is not a valid count",
                  "give a positive integer, or TYPE:COUNT");
    request += (request.empty() ? "" : ",") + item.substr(0, count_at) + std::to_string(ranks * count);
  }
  drop_option(job, "gpus-per-task");
  if (job_gpus(job) == 0) job.options.push_back("--gpus-per-node=" + launch::sbatch_quote(request));
}

}  // namespace

Allocation allocation_of(const Job& job) {
  const int nodes = training_nodes(job);
  const int most_per_node = count_in(effective_value(job, "ntasks-per-node"), job.ranks_per_node);
  const int ranks = count_in(effective_value(job, "ntasks"), saturated(std::int64_t{nodes} * most_per_node));
  const std::int64_t gpus = std::max(job_gpus(job), ranks * gpus_in(job, "gpus-per-task"));
  return {.ranks = job.elastic() || count_in(effective_value(job, "nodes"), 0) > 0 ? ranks : 0,
          .ranks_per_node = per_node(ranks, nodes),
          .cpus_per_rank = count_in(effective_value(job, "cpus-per-task"), 1),
          .gpus_per_node = per_node(gpus, nodes),
          .idle_gpus = saturated(gpus - ranks)};
}

int default_nodes(const Job& job) {
  const int tasks = count_in(effective_value(job, "ntasks"), 0);
  const int node_tasks = count_in(effective_value(job, "ntasks-per-node"), 0);
  if (tasks > 0 && node_tasks > 0) return per_node(tasks, node_tasks);
  const std::int64_t gpus = std::max(gpus_in(job, "gpus"), tasks * gpus_in(job, "gpus-per-task"));
  if (gpus <= 1) return 1;
  const std::int64_t node_gpus = std::max(gpus_in(job, "gpus-per-node"), gpus_in(job, "gres"));
  const int most = node_gpus > 0 ? saturated(node_gpus) : shape_for(job).gpus;
  return most > 0 ? per_node(gpus, most) : 1;
}

void set_nodes(Job& job, const std::string& range) {
  constexpr int kMostNodes = 65536;  // Slurm's limit
  const std::size_t dash = range.find('-');
  const int least = count_in(range.substr(0, dash), 0);
  job.nodes = dash == std::string::npos ? least : count_in(range.substr(dash + 1), 0);
  if (least < 1 || job.nodes < least || job.nodes > kMostNodes)
    throw Error(Fault::config, "slurm.nodes '" + excerpt(range) + "' is not a valid number of nodes",
                "give a count such as 4, or a range such as 2-4");
  job.fewer_nodes.clear();
  for (int nodes = job.nodes - 1; nodes >= least; --nodes) job.fewer_nodes.push_back(nodes);
  translate_total_gpus(job);
  if (!job.elastic()) return;
  for (const std::string name : {"nodes", "ntasks", "gpus"})
    if (name == "nodes" ? sbatch_value(job.options, name).has_value() : !effective_value(job, name).empty())
      throw Error(Fault::config,
                  "the sbatch option --" + name + " cannot be combined with spare nodes or a range of nodes",
                  "size the job with slurm.nodes, --ranks-per-node and --gpus-per-node");
  // requested_options() needs both numbers.
  job.cpus_per_rank = allocation_of(job).cpus_per_rank;
  job.ranks_per_node = allocation_of(job).ranks_per_node;
  std::erase_if(job.options,
                [](const std::string& option) { return sbatch_name(option) == "ntasks-per-node"; });
}

int default_ranks_per_node(const Job& job) {
  const int nodes = training_nodes(job);
  if (const int tasks = count_in(effective_value(job, "ntasks"), 0); tasks > 0) return per_node(tasks, nodes);
  const std::int64_t gpus_per_rank = std::max<std::int64_t>(1, gpus_in(job, "gpus-per-task"));
  return std::max(1, saturated(job_gpus(job) / nodes / gpus_per_rank));
}

void translate_per_gpu_options(Job& job) {
  translate_gpus_per_task(job);
  const std::int64_t ranks = take_count(job, "ntasks-per-gpu"), cpus = take_count(job, "cpus-per-gpu");
  if (ranks == 0 && cpus == 0) return;
  const int tasks = count_in(effective_value(job, "ntasks"), 0);
  if (ranks > 0 && tasks > 0 && allocation_of(job).gpus_per_node == 0)
    job.options.push_back("--gpus-per-node=" + std::to_string(per_node(tasks, training_nodes(job) * ranks)));
  const int gpus = allocation_of(job).gpus_per_node;
  if (gpus == 0)
    throw Error(Fault::config, "--ntasks-per-gpu and --cpus-per-gpu need a number of GPUs",
                "add --gpus-per-node");
  if (ranks > 0) job.ranks_per_node = saturated(ranks * gpus);
  if (cpus > 0)
    job.cpus_per_rank = std::max(1, saturated(cpus * gpus / std::max(1, allocation_of(job).ranks_per_node)));
}

int default_cpus_per_rank(const Job& job, int wanted) {
  const PartitionShape shape = shape_for(job);
  const Allocation allocation = allocation_of(job);
  const int ranks = std::max(1, allocation.ranks_per_node);
  const int of_site = per_node(std::int64_t{shape.cpus_per_gpu} * allocation.gpus_per_node, ranks);
  const int cpus = std::max(wanted, of_site);
  return shape.cpus > 0 ? std::clamp(shape.cpus / ranks, 1, cpus) : cpus;
}

}  // namespace lockstep::slurm
