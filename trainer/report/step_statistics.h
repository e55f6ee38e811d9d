// Step time and traffic statistics. The first step of a process is warmup and is excluded. The typical value
// is the median, or the mean if ranks synchronise only in some steps, since those differ from the rest.
#pragma once

#include <cstddef>
#include <cstdint>
#include <vector>

#include "trainer/step/options.h"

namespace lockstep::trainer {

/// The mean and the quantiles of a series, in bounded memory.
class SeriesSummary {
 public:
  /// The quantiles of a longer series are those of a uniform sample of this size.
  static constexpr std::size_t kMostKept = std::size_t{1} << 14;

  void add(double value);
  [[nodiscard]] std::size_t count() const { return count_; }
  [[nodiscard]] double sum() const { return sum_; }
  /// These two are 0 for an empty series.
  [[nodiscard]] double mean() const;
  [[nodiscard]] double quantile(double part) const;

 private:
  std::vector<double> kept_;
  std::size_t count_ = 0;
  double sum_ = 0;
};

class StepStatistics {
 public:
  /// Ignores steps whose all-reduce was disabled for a measurement. `first`: the first step of this process.
  void note(const StepResult& result, double seconds, bool first);

  /// False if the process ran no step after its first; the times below are then 0.
  [[nodiscard]] bool timed() const { return milliseconds_.count() > 0; }
  [[nodiscard]] double median_ms() const { return milliseconds_.quantile(0.5); }
  [[nodiscard]] double p95_ms() const { return milliseconds_.quantile(0.95); }
  [[nodiscard]] double mean_ms() const { return milliseconds_.mean(); }
  [[nodiscard]] double usual_ms() const { return usual_of(milliseconds_); }
  /// Typical time spent waiting for other ranks.
  [[nodiscard]] double exposed_ms() const { return usual_of(exposed_); }
  /// Typical bytes sent per step by this rank. Steps that sample the compression error send extra bytes, so
  /// the median excludes them. The mean includes them, because they may be the only steps that synchronise.
  /// `unreported` is the bytes of the last steps, whose exchanges no later step has awaited.
  [[nodiscard]] double wire_bytes(std::int64_t unreported) const;

 private:
  [[nodiscard]] bool meet_always() const { return meetings_ == milliseconds_.count(); }
  [[nodiscard]] double usual_of(const SeriesSummary& steps) const;

  SeriesSummary milliseconds_, exposed_, wire_bytes_, unsampled_wire_bytes_;
  std::size_t meetings_ = 0;  ///< steps in which ranks synchronised
  std::size_t steps_ = 0;     ///< including the first
};

}  // namespace lockstep::trainer
