#include "comm/ledger/step_traffic.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <array>
#include <cmath>

namespace lockstep::comm {

std::string traffic_amount(double bytes) {
  constexpr std::array kTrafficUnits{"bytes", "kB", "MB", "GB"};
  const auto thousands = static_cast<std::size_t>(std::log10(std::max(bytes, 1.0)) / 3);
  const std::size_t unit = std::min(thousands, kTrafficUnits.size() - 1);
  return fmt::format("{:.3g} {}", bytes / std::pow(1000, unit), kTrafficUnits.at(unit));
}

std::string SourceTraffic::name() const {
  return owner.empty() || kind == "other" ? kind : fmt::format("{}'s {}", owner, kind);
}

StepTraffic::StepTraffic(std::vector<SourceTraffic> sources) : sources_(std::move(sources)) {
  std::ranges::stable_sort(sources_, std::ranges::greater(), &SourceTraffic::sent_bytes);
  for (const SourceTraffic& each : sources_) {
    exact_bytes_ += each.exact_bytes;
    sent_bytes_ += each.sent_bytes;
  }
}

std::vector<std::pair<std::string, double>> StepTraffic::by_kind() const {
  using KindBytes = std::pair<std::string, double>;
  std::vector<KindBytes> kinds;
  for (const SourceTraffic& each : sources_) {
    auto kind = std::ranges::find(kinds, each.kind, &KindBytes::first);
    if (kind == kinds.end()) kind = kinds.emplace(kinds.end(), each.kind, 0);
    kind->second += each.sent_bytes;
  }
  std::erase_if(kinds, [&](const KindBytes& kind) { return kind.second < kNegligibleTraffic * sent_bytes_; });
  std::ranges::stable_sort(kinds, std::ranges::greater(), &KindBytes::second);
  return kinds;
}

const SourceTraffic& StepTraffic::largest_of(std::string_view kind) const {
  return *std::ranges::find(sources_, kind, &SourceTraffic::kind);
}

bool StepTraffic::is_only(std::string_view source) const {
  double other_bytes = 0;
  for (const SourceTraffic& each : sources_) {
    if (each.source != source) other_bytes += each.sent_bytes;
  }
  return other_bytes <= kNegligibleTraffic * sent_bytes_;
}

double StepTraffic::share() const { return exact_bytes_ > 0 ? sent_bytes_ / exact_bytes_ : 0; }

std::string StepTraffic::text() const {
  std::vector<std::string> parts;
  for (const auto& [kind, bytes] : by_kind()) {
    const SourceTraffic& largest = largest_of(kind);
    const bool is_all = largest.sent_bytes >= (1 - kNegligibleTraffic) * bytes;
    parts.push_back(fmt::format("{} {} ({}{})", largest.name(), traffic_amount(bytes),
                                is_all ? "" : "largest: ", largest.source));
  }
  return fmt::format("{}", fmt::join(parts, ", "));
}

}  // namespace lockstep::comm
