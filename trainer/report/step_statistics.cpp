#include "trainer/report/step_statistics.h"

#include <algorithm>
#include <cmath>

#include "core/random.h"

namespace lockstep::trainer {

void SeriesSummary::add(double value) {
  sum_ += value;
  if (++count_ <= kMostKept) return kept_.push_back(value);
  const auto place = RandomSource(0, "reservoir", 0).below(count_, count_);
  if (place < kMostKept) kept_[place] = value;
}

double SeriesSummary::mean() const { return count_ == 0 ? 0 : sum_ / static_cast<double>(count_); }

double SeriesSummary::quantile(double part) const {
  if (kept_.empty()) return 0;
  std::vector<double> sorted = kept_;
  std::ranges::sort(sorted);
  return sorted[static_cast<std::size_t>(std::lround(part * static_cast<double>(sorted.size() - 1)))];
}

void StepStatistics::note(const StepResult& result, double seconds, bool first) {
  if (!result.sent) return;
  const bool sampled = std::ranges::any_of(
      result.compressed, [](const comm::BucketReport& bucket) { return bucket.sample != nullptr; });
  ++steps_;
  if (!result.bytes_pending) {
    wire_bytes_.add(static_cast<double>(result.wire_bytes));
    if (!sampled) unsampled_wire_bytes_.add(static_cast<double>(result.wire_bytes));
  }
  if (first) return;
  milliseconds_.add(1e3 * seconds);
  exposed_.add(1e3 * result.exposed_comm_s);
  if (result.agreed && !result.uneven) ++meetings_;
}

double StepStatistics::wire_bytes(std::int64_t unreported) const {
  if (steps_ == 0) return 0;
  if (!meet_always() || wire_bytes_.count() == 0)
    return (wire_bytes_.sum() + static_cast<double>(unreported)) / static_cast<double>(steps_);
  return (unsampled_wire_bytes_.count() == 0 ? wire_bytes_ : unsampled_wire_bytes_).quantile(0.5);
}

double StepStatistics::usual_of(const SeriesSummary& steps) const {
  return meet_always() ? steps.quantile(0.5) : steps.mean();
}

}  // namespace lockstep::trainer
