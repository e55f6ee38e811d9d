#include "analysis/report/diagnosis_text.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <cmath>
#include <set>

namespace lockstep::report {

double total_ms(const trainer::StepPhases& phases) {
  double sum = 0;
  for (const auto& [name, value] : kPhaseNames) sum += std::fmax(phases.*value, 0);
  return sum;
}

std::vector<trainer::RankStatus> slowest_ranks(std::vector<trainer::RankStatus> ranks, std::size_t most) {
  std::ranges::stable_sort(ranks, {}, [](const trainer::RankStatus& rank) {
    return std::pair(-std::fmax(rank.caused_ms, 0), std::fmax(rank.phases_ms.wait, 0));
  });
  ranks.resize(std::min(most, ranks.size()));
  return ranks;
}

std::string ms_text(double ms) {
  if (!(ms >= 0 && ms < 1e12)) return "-";
  return fmt::format("{:.{}f}", ms, ms < 1 ? 2 : ms < 100 ? 1 : 0);
}

std::string percent_text(double fraction) {
  return fraction >= 0 && fraction < 10 ? fmt::format("{:.0f} %", 100 * fraction) : "-";
}

std::string time_text(double seconds) {
  return seconds < 1e12 ? trainer::duration_text(std::max(seconds, 0.0)) : "-";
}

std::string verdict_text(const trainer::Verdict& verdict) {
  std::string text = verdict.cause + (verdict.text.empty() ? "" : ": " + verdict.text);
  if (verdict.gain > 0 && verdict.cause != "healthy")
    text += fmt::format("{} Possible gain: {} of the run time.", text.ends_with('.') ? "" : ".",
                        percent_text(verdict.gain));
  return text;
}

std::string gpu_text(const std::vector<trainer::RankStatus>& ranks) {
  double sum = 0, count = 0, lowest = 0;
  int throttled = 0;
  std::string where;
  std::set<std::string> reasons;
  for (const trainer::RankStatus& rank : ranks) {
    if (!rank.gpu) continue;
    throttled += rank.gpu->throttled.empty() ? 0 : 1;
    reasons.insert(rank.gpu->throttled.begin(), rank.gpu->throttled.end());
    const double utilisation = rank.gpu->utilisation;
    if (!(utilisation >= 0)) continue;
    if (count == 0 || utilisation < lowest) {
      lowest = utilisation;
      where = fmt::format("rank {} on {}", rank.rank, rank.host);
    }
    sum += utilisation;
    ++count;
  }
  if (count == 0 && throttled == 0) return "";
  std::string text = "utilisation " + percent_text(sum / count);
  if (count > 1) text += fmt::format(", lowest {} ({})", percent_text(lowest), where);
  if (throttled == 0) return text + "; none throttled";
  return fmt::format("{}; {} throttled ({})", text, throttled, fmt::join(reasons, ", "));
}

}  // namespace lockstep::report
