#include "analysis/scaling/traffic.h"

#include <algorithm>
#include <fstream>
#include <numeric>

#include "core/system/input_file.h"

namespace lockstep::scaling {

namespace {

constexpr std::int64_t kUntimedScriptSteps = 1;

/// Some steps of a rank. Both are empty if any bytes were not counted.
struct RankTraffic {
  std::vector<double> bytes, link_ms;
};

/// Reads the steps from `first` up to `end`.
RankTraffic read_rank_traffic(const std::string& directory, int rank, std::int64_t first, std::int64_t end) {
  std::ifstream file = open_if_regular(directory + "/traffic-" + std::to_string(rank));
  RankTraffic traffic;
  double bytes = 0, link_ns = 0;
  for (std::int64_t step = 0; step < end && file >> bytes >> link_ns; ++step) {
    if (step < first) continue;
    if (bytes < 0) return {};
    traffic.bytes.push_back(bytes);
    traffic.link_ms.push_back(link_ns / 1e6);
  }
  return traffic;
}

double mean_between(const std::vector<double>& values, std::size_t first, std::size_t end) {
  const auto part = std::span(values).subspan(first, end - first);
  return std::reduce(part.begin(), part.end()) / static_cast<double>(part.size());
}

/// Returns the index after each of the largest bursts, which is where a period begins. Bursts that cease, as
/// in the warm-up of a hook, give only the range after them.
std::vector<std::size_t> period_starts(const std::vector<double>& bytes) {
  constexpr double kLeastShare = 0.03;  // of all bytes; smaller bursts hardly change the mean
  std::vector<std::size_t> starts;
  if (bytes.empty()) return starts;
  const double mean = mean_between(bytes, 0, bytes.size()), most = std::ranges::max(bytes);
  for (std::size_t step = 0; step < bytes.size(); ++step)
    if (most > 1.25 * mean && bytes[step] > (3 * most + mean) / 4) starts.push_back(step + 1);
  const double excess = (most - mean) * static_cast<double>(starts.size());
  if (excess < kLeastShare * mean * static_cast<double>(bytes.size())) return {};
  if (starts.size() < 2) return starts;
  const std::size_t period = (starts.back() - starts.front()) / (starts.size() - 1);
  if (bytes.size() - starts.back() > 2 * period) return {starts.back(), bytes.size()};
  return starts;
}

}  // namespace

std::int64_t traffic_cycle(const std::string& directory) {
  std::int64_t steps = 0;
  open_if_regular(directory + "/traffic-cycle") >> steps;
  return steps;
}

std::string add_traffic(const std::string& directory, int ranks, Launch& launch) {
  constexpr std::int64_t kFirstSteps = 3;  // they set a script up
  const std::int64_t first = launch.left_out + (std::isfinite(launch.mean_ms) ? kUntimedScriptSteps : 0);
  const trainer::RunSummary summary = trainer::read_summary(directory).value_or(trainer::RunSummary());
  launch.wire_bytes = -1;
  if (ranks == 1) return "";
  const std::int64_t cycle = traffic_cycle(directory);
  if (cycle > 0 && launch.steps != cycle)
    return "Some bytes are not given, because the optimizer's state is averaged only every " +
           std::to_string(cycle) + " steps. Those step times omit that. Raise --steps.";
  std::vector<double> bytes, link_ms;
  for (int rank = 0; rank < ranks; ++rank) {
    RankTraffic traffic = read_rank_traffic(directory, rank, first, first + launch.steps);
    if (cycle == 0 && period_starts(traffic.bytes).size() == 1)
      traffic = read_rank_traffic(directory, rank, kFirstSteps, first + launch.steps);
    if (summary.facts.nominal_bytes && !traffic.bytes.empty())
      launch.nominal_bytes = mean_between(traffic.bytes, 0, traffic.bytes.size());
    if (traffic.bytes.empty() || summary.facts.nominal_bytes)
      return "Some bytes are not given, because those of NCCL, Gloo and allreduce.name=library are unknown.";
    std::vector<std::size_t> starts = cycle > 0 ? std::vector<std::size_t>() : period_starts(traffic.bytes);
    if (starts.size() == 1)
      return "Some bytes are not given, because the timed steps had only one of a periodic exchange. Raise "
             "--steps.";
    if (starts.empty()) starts = {0, traffic.bytes.size()};
    bytes.push_back(mean_between(traffic.bytes, starts.front(), starts.back()));
    link_ms.push_back(mean_between(traffic.link_ms, starts.front(), starts.back()));
  }
  launch.wire_bytes = std::ranges::max(bytes);
  launch.mean_wire_bytes = mean_between(bytes, 0, bytes.size());
  if (std::ranges::max(link_ms) > 0) launch.link_ms = std::ranges::max(link_ms);
  return "";
}

void time_own_periods(const std::string& directory, const std::vector<RunEvent>& steps, Launch& launch) {
  const std::int64_t first = launch.left_out + kUntimedScriptSteps;
  const auto starts = period_starts(read_rank_traffic(directory, 0, first, first + launch.steps).bytes);
  std::vector<double> times, means;
  for (const RunEvent& step : std::span(steps).subspan(static_cast<std::size_t>(launch.left_out)))
    times.push_back(step.step_ms);
  for (std::size_t period = 1; period < starts.size(); ++period)
    means.push_back(mean_between(times, starts[period - 1], starts[period]));
  if (!means.empty()) launch.step_ms = report::median(means);
}

}  // namespace lockstep::scaling
