#include "slurm/supervisor/job_order.h"

#include <limits>
#include <map>

#include "core/error.h"
#include "core/excerpt.h"
#include "launch/relaunch/job_files.h"

namespace lockstep::slurm {
namespace {

int order_count(const std::string& key, const std::string& text) {
  const auto number = launch::natural_number(text);
  if (!number || *number > std::numeric_limits<int>::max())
    throw Error(Fault::config, "the job's '" + key + "' is '" + excerpt(text) + "' instead of a count",
                "submit the script with sbatch, and keep its #SBATCH lines for nodes and tasks per node");
  return static_cast<int>(*number);
}

int probe_seconds(const std::string& text) {
  const auto seconds = launch::natural_number(text);
  if (!seconds || *seconds > 9999 || text.starts_with('0'))
    throw Error(Fault::config,
                "LOCKSTEP_PROBE_S must be an integer from 1 to 9999 seconds, got '" + excerpt(text) + "'");
  return static_cast<int>(*seconds);
}

}  // namespace

JobOrder parse_job_order(const std::vector<std::string>& arguments) {
  std::map<std::string, std::vector<std::string>> lists;
  for (const std::string& argument : arguments) {
    const std::size_t equals = argument.find('=');
    lists[argument.substr(0, equals)].push_back(argument.substr(equals + 1));
  }
  const auto text = [&](const char* key) { return lists[key].empty() ? "" : lists[key].back(); };
  const auto count = [&](const char* key) { return order_count(key, text(key)); };
  std::vector<int> node_counts;
  for (const std::string& each : lists["node_count"]) node_counts.push_back(order_count("node_count", each));
  if (node_counts.empty()) node_counts.push_back(count("nodes"));
  return {.id = text("id"),
          .name = text("name"),
          .restart = count("restart"),
          .node_list = text("node_list"),
          .batch_node = text("batch_node"),
          .nodes = count("nodes"),
          .tasks = static_cast<int>(launch::natural_number(text("tasks")).value_or(0)),
          .tasks_per_node = count("tasks_per_node"),
          .node_counts = node_counts,
          .probe_s = probe_seconds(text("probe_s")),
          .run = text("run"),
          .checkpoints = text("checkpoints"),
          .program = lists["program"],
          .train = lists["train"],
          .check = text("doctor").empty() ? std::vector<std::string>() : lists["check"]};
}

}  // namespace lockstep::slurm
