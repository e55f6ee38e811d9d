// What a scaling study measures for its forecast besides the step times, stored in calibration.json: the
// network, and the compute time of one rank against its batch size.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "analysis/bench/bench_network.h"
#include "comm/forecast/virtual_time.h"

namespace lockstep::forecast {

/// Seconds per step against the batch size of a rank.
class ComputeCurve {
 public:
  void set(std::int64_t batch, double seconds) { points_[batch] = seconds; }
  void scale(double factor);
  [[nodiscard]] const std::map<std::int64_t, double>& points() const noexcept { return points_; }
  /// The time that does not depend on the batch size, from the two smallest; 0 if only one is known.
  [[nodiscard]] double fixed_s() const;
  /// Linear between the points. Outside them, the time above fixed_s() is proportional to the batch size.
  /// Requires at least one point.
  [[nodiscard]] double at(std::int64_t batch) const;

 private:
  std::map<std::int64_t, double> points_;
};

/// One launch on one rank, without compression.
struct ComputeTime {
  std::vector<std::string> settings;  ///< of the sweep
  std::int64_t batch = 0;
  double step_s = 0;  ///< median; 0: the model does not train at this batch size
  double jitter = 0;  ///< relative standard deviation of the step time
};

struct Calibration {
  std::vector<ComputeTime> compute;
  std::vector<bench::NetworkTimes> networks;  ///< by ascending number of ranks
};

/// Empty if `folder` has no calibration.json. Throws Fault::config if the file is invalid.
[[nodiscard]] Calibration read_calibration(const std::string& folder);
/// Takes each link from the measurement with the most ranks that has it. Empty without measurements.
[[nodiscard]] std::optional<bench::NetworkTimes> merged_network(const Calibration& calibration);
/// Replaces the file atomically. Throws Fault::config if it cannot be written.
void save_calibration(const Calibration& calibration, const std::string& folder);

/// The batch sizes at which to measure a rank whose batch size is `batch`, descending. They are multiples of
/// `microbatch` (0: none is set) unless they are smaller.
[[nodiscard]] std::vector<std::int64_t> calibration_batches(std::int64_t batch, std::int64_t microbatch);
/// The `settings` that can change the measured links.
[[nodiscard]] std::vector<std::string> link_settings(std::vector<std::string> settings);
/// How many steps of about `step_s` to time: for a second, but at least 8, or 3 if they take seconds.
[[nodiscard]] int calibration_steps(double step_s);
/// The relative standard deviation of a normal distribution with these quantiles.
[[nodiscard]] double jitter_from_quantiles(double median, double p95);

struct FittedLink {
  comm::Line line;
  comm::MessageCosts costs = {};
};
/// The link of one node that reproduces `times`, which must not be empty.
[[nodiscard]] FittedLink fit_link(const bench::LinkTimes& times);
/// "98 Mbit/s and 2.1 ms".
[[nodiscard]] std::string describe_link(const comm::Line& line);

}  // namespace lockstep::forecast
