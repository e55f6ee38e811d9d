#include "job/usage/usage_record.h"

#include <algorithm>
#include <filesystem>
#include <tuple>

#include "core/system/input_file.h"
#include "core/system/output.h"
#include "job/files/line_file.h"
#include "job/files/line_reader.h"
#include "job/files/run_file_names.h"

namespace lockstep::trainer {

static void list_fields(JsonFields& field, ProcessMemory& self) {
  LOCKSTEP_FIELDS(process, rank, worker, bytes);
}

static void list_fields(JsonFields& field, MemorySample& self) {
  LOCKSTEP_FIELDS(time_s, step, limited_by, limit, used, ranks, workers, shared, processes);
}

void list_fields(JsonFields& field, UsageRecord& self) {
  LOCKSTEP_REQUIRED_FIELDS(launch);
  LOCKSTEP_FIELDS(job, start, command, host, nodes, ranks, cores, gpus, began_s, seconds, cpu_s, busy_cores);
  LOCKSTEP_FIELDS(gpu_energy_j, cpu_energy_j, peak_bytes, available_bytes, oom_kills_before, oom_killed);
  LOCKSTEP_FIELDS(ended, last, history);
}

namespace {

std::string usage_directory(const std::string& run) { return run + "/" + kUsageDirectory; }

std::string node_usage_file(const std::string& run, int first_rank) {
  return usage_directory(run) + "/node-" + std::to_string(first_rank) + ".json";
}

std::string usage_line(const UsageRecord& record) {
  return JsonFields::write(record).dump(-1, ' ', false, JsonFields::Json::error_handler_t::replace);
}

std::optional<UsageRecord> read_usage_file(const std::string& path) {
  UsageRecord record;
  if (path.ends_with(".json") && JsonFields::read(read_json_file(path), record)) return record;
  return std::nullopt;
}

/// Returns the paths of the nodes' records, including temporary files that killed writers have left.
std::vector<std::string> node_usage_files(const std::string& run) {
  const auto files = directory_entries(usage_directory(run), "node-");
  return {files.begin(), files.end()};
}

void add_node_usage(const UsageRecord& node, UsageRecord& all) {
  const auto fullness = [](const UsageRecord& each) {
    return std::tuple(each.ran_out_of_memory(), each.peak_bytes);
  };
  if (fullness(node) > fullness(all))
    std::tie(all.host, all.last, all.history, all.available_bytes, all.oom_killed) =
        std::tie(node.host, node.last, node.history, node.available_bytes, node.oom_killed);
  all.peak_bytes = std::max(all.peak_bytes, node.peak_bytes);
  all.seconds = std::max(all.seconds, node.seconds);
  all.ended = all.ended && node.ended;
  all.nodes += node.nodes;
  all.ranks += node.ranks;
  all.cores += node.cores;
  all.gpus += node.gpus;
  all.cpu_s += node.cpu_s;
  all.busy_cores += node.busy_cores;
  all.gpu_energy_j += node.gpu_energy_j;  // NaN if one is unknown
  all.cpu_energy_j += node.cpu_energy_j;
}

/// Returns the merged record of all nodes in the last launch. Records of other launches are skipped, because
/// a node that was cut off may still write one.
std::optional<UsageRecord> last_launch_usage(const std::string& run) {
  const std::string first = node_usage_file(run, 0);
  std::optional<UsageRecord> all = read_usage_file(first);
  if (!all) return all;
  for (const std::string& file : node_usage_files(run))
    if (const auto node = read_usage_file(file); file != first && node && node->launch == all->launch)
      add_node_usage(*node, *all);
  return all;
}

}  // namespace

void write_node_usage(const std::string& run, int first_rank, const UsageRecord& record) {
  const std::string file = node_usage_file(run, first_rank), text = usage_line(record) + "\n";
  if (!replace_file(file, text)) return;
  std::error_code failure;
  if (std::filesystem::create_directory(usage_directory(run), failure)) failure = replace_file(file, text);
}

std::optional<UsageRecord> read_node_usage(const std::string& run, const std::string& host) {
  auto first = read_usage_file(node_usage_file(run, 0));
  if (host.empty() || (first && first->host == host)) return first;
  for (const std::string& file : node_usage_files(run))
    if (auto node = read_usage_file(file); node && node->host == host) return node;
  return std::nullopt;
}

std::vector<UsageRecord> read_usage(const std::string& run) {
  std::vector<UsageRecord> launches;
  // A launch may be stored twice, if a kill has interrupted archive_usage().
  const auto add = [&](UsageRecord launch) {
    if (launches.empty() || launches.back().launch != launch.launch) launches.push_back(std::move(launch));
  };
  const std::string log = usage_directory(run) + "/" + kLaunchesFile;
  for_each_line(log, [&](const TextLine& line, std::size_t /*offset*/) {
    if (UsageRecord launch; JsonFields::read(parse_json<JsonFields::Json>(line.text), launch)) add(launch);
  });
  if (auto last = last_launch_usage(run)) add(std::move(*last));
  return launches;
}

std::optional<UsageRecord> archive_usage(const std::string& run) {
  std::optional<UsageRecord> last = last_launch_usage(run);
  if (last) {
    LineFile log;
    log.open(usage_directory(run) + "/" + kLaunchesFile);
    static_cast<void>(log.put(usage_line(*last)));
  }
  std::error_code ignored;
  for (const std::string& file : node_usage_files(run)) std::filesystem::remove(file, ignored);
  if (std::filesystem::is_directory(run, ignored))
    std::filesystem::create_directory(usage_directory(run), ignored);
  return last;
}

std::vector<UsageRecord> launches_of_last_job(std::vector<UsageRecord> launches) {
  if (launches.empty()) return launches;
  const auto job_of = [](const UsageRecord& each) {
    return !each.job.empty() ? each.job : !each.command.empty() ? each.command : each.launch;
  };
  const std::string job = job_of(launches.back());
  std::erase_if(launches, [&](const UsageRecord& each) { return job_of(each) != job; });
  return launches;
}

}  // namespace lockstep::trainer
