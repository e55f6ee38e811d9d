// A forecast that starts from measurements.
//
// The simulated machine is derived from the calibration and the traces. The residual of a measured point is
// what the simulation still misses there. A forecast carries over the residual of the largest measured point
// that is not larger, its anchor, and has a range that covers the ways in which the residual may grow.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "analysis/forecast/forecast.h"
#include "analysis/forecast/measurements.h"

namespace lockstep::forecast {

inline constexpr const char* kAssumedLink = "100Gbit,2us";
/// The low end of the range if the link is the default.
inline constexpr const char* kSlowLink = "10Gbit,50us";
inline constexpr const char* kAssumedInside = "100GB,2us";

/// What the user specifies in place of measurements.
struct MachineOverrides {
  std::optional<comm::Line> across = {}, inside = {};
  double crowding = 0;  ///< of `across`
  std::optional<int> ranks_per_node = {};
  std::string fabric = "full";
  std::optional<double> jitter = {};
  std::optional<double> compute_s = {};   ///< for StepLoad::batch
  std::optional<double> node_flops = {};  ///< FLOP/s that a node sustains at StepLoad::batch
};

/// A measured point on several ranks, and its simulation without the residual.
struct PointCheck {
  MeasuredPoint measured;
  ForecastRow simulated;
  [[nodiscard]] double error() const { return simulated.step_s / measured.step_s - 1; }
};

class Forecaster {
 public:
  /// `load` is that of the measured config. Without measured points, `overrides` must give the compute time
  /// or the node's speed. Throws Fault::config if `load` is not the measured model.
  Forecaster(const StepLoad& load, Measurements measured, MachineOverrides overrides);

  [[nodiscard]] Machine machine(const StepLoad& load, Scaling scaling) const;
  /// As forecast(), with the residual and the range. `as_measured`: `load` has the measured
  /// settings, so that a rank cannot become faster than at the anchor.
  [[nodiscard]] std::vector<ForecastRow> forecast(const StepLoad& load, Scaling scaling, int ranks,
                                                  const ScheduleChoice& choice, bool as_measured) const;

  [[nodiscard]] const std::vector<PointCheck>& checks() const noexcept { return checks_; }
  /// Whether `row` depends on a link between nodes that was neither measured nor specified.
  [[nodiscard]] bool uses_default_link(const ForecastRow& row) const {
    return row.nodes > 1 && !link_measured() && !overrides_.across;
  }
  /// Sentences on what was measured, on what is assumed for `rows`, and on measured points that the
  /// simulation does not explain. Empty without measurements.
  [[nodiscard]] std::vector<std::string> notes(const std::vector<ForecastRow>& rows) const;

 private:
  /// Fits the model without hold_out().
  struct FitOnly {};
  Forecaster(FitOnly, const StepLoad& load, Measurements measured, MachineOverrides overrides);
  /// The forecast of the largest measured point by a model that was fitted to the smaller ones.
  [[nodiscard]] ForecastRow hold_out(const StepLoad& load) const;
  [[nodiscard]] std::string check_text() const;
  void fit_network();
  [[nodiscard]] double prediction_s(const StepLoad& load) const;
  void fit_compute(const StepLoad& load);
  [[nodiscard]] bool other_compute() const { return overrides_.compute_s || overrides_.node_flops; }
  [[nodiscard]] bool link_measured() const {
    return measured_.network && !measured_.network->across.swaps.empty();
  }
  [[nodiscard]] int ranks_on_node(const MeasuredPoint& point, int otherwise) const;
  [[nodiscard]] const PointCheck* anchor(int ranks) const;
  [[nodiscard]] bool same_network(const PointCheck& anchor, const ForecastRow& row) const;
  [[nodiscard]] double least_step_s(const ForecastRow& row, const PointCheck& anchor) const;
  [[nodiscard]] double relative_error(const MeasuredPoint& known) const;
  [[nodiscard]] double reference_encoding_s(const StepLoad& load, const Machine& machine) const;
  void correct(ForecastRow& row, bool as_measured, double slow_link_s) const;
  void cover_larger_batches(ForecastRow& row, std::int64_t reference_batch) const;
  [[nodiscard]] std::string measured_text() const;
  [[nodiscard]] std::vector<std::string> assumptions(const std::vector<ForecastRow>& rows) const;

  Measurements measured_;
  MachineOverrides overrides_;
  std::optional<comm::Line> stated_;  ///< by debug.link
  Machine fitted_;                    ///< as measured; its curve is in seconds
  std::vector<PointCheck> checks_;
  std::optional<PointCheck> held_out_;  ///< needs two measured points
};

}  // namespace lockstep::forecast
