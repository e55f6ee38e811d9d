#include "trainer/report/step_statistics.h"

#include <algorithm>
#include <cmath>
#include <numeric>

namespace lockstep::trainer {

namespace {

/// The value below which `part` of the samples lie.
double quantile(std::vector<double> samples, double part) {
  if (samples.empty()) return 0;
  std::ranges::sort(samples);
  return samples[static_cast<std::size_t>(std::lround(part * static_cast<double>(samples.size() - 1)))];
}

double mean(const std::vector<double>& samples) {
  if (samples.empty()) return 0;
  return std::reduce(samples.begin(), samples.end()) / static_cast<double>(samples.size());
}

}  // namespace

void StepStatistics::note(const StepResult& result, double seconds, bool first) {
  if (!result.sent) return;
  const bool sampled = std::ranges::any_of(
      result.compressed, [](const comm::BucketReport& bucket) { return bucket.sample != nullptr; });
  wire_bytes_.push_back(static_cast<double>(result.wire_bytes));
  if (!sampled) unsampled_wire_bytes_.push_back(wire_bytes_.back());
  if (first) return;
  milliseconds_.push_back(1e3 * seconds);
  exposed_.push_back(1e3 * result.exposed_comm_s);
  if (result.agreed && !result.uneven) ++meetings_;
}

double StepStatistics::median_ms() const { return quantile(milliseconds_, 0.5); }
double StepStatistics::p95_ms() const { return quantile(milliseconds_, 0.95); }
double StepStatistics::mean_ms() const { return mean(milliseconds_); }

double StepStatistics::wire_bytes() const {
  const bool all = unsampled_wire_bytes_.empty() || !meet_always();
  return usual_of(all ? wire_bytes_ : unsampled_wire_bytes_);
}

double StepStatistics::usual_of(const std::vector<double>& steps) const {
  return meet_always() ? quantile(steps, 0.5) : mean(steps);
}

}  // namespace lockstep::trainer
