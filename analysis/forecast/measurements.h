// The measurements that a forecast starts from: one curve of a scaling study with its calibration, or one
// run.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "analysis/forecast/forecast.h"
#include "analysis/scaling/study.h"

namespace lockstep::forecast {

struct MeasuredPoint {
  int ranks = 1;
  int nodes = 0;           ///< 0: unknown
  std::int64_t batch = 0;  ///< global
  double step_s = 0;
  double uncertainty = 0;  ///< relative half-width of its confidence interval; 0: unknown
  double work_s = 0;  ///< the step of the average rank without encoding and waits for other ranks; 0: unknown
  double encoding_s = 0;                             ///< per exchange of all gradients; 0: unknown
  double update_s = 0;                               ///< of the optimizer; 0: unknown
  std::optional<double> jitter = {}, backward = {};  ///< see Machine
};

struct Measurements {
  std::vector<MeasuredPoint> points;  ///< by ascending number of ranks; the first is the reference
  ComputeCurve curve = {};            ///< empty without a calibration
  double jitter = 0;                  ///< of the calibration's steps
  std::optional<bench::NetworkTimes> network = {};
  std::int64_t parameters = 0;  ///< of the measured model; 0: unknown
};

/// StepLoad::batch of a curve through `point`, which was measured with `config`.
[[nodiscard]] std::int64_t scaled_batch(const MeasuredPoint& point, const Config& config, Scaling scaling);

/// `curve` is one of the study's. The result has no points if the curve was not measured.
[[nodiscard]] Measurements study_measurements(const scaling::Study& study, const scaling::Curve& curve,
                                              const Calibration& calibration);
/// From summary.json. Throws Fault::config if the run has none, or timed no step.
[[nodiscard]] Measurements run_measurements(const std::string& directory);

}  // namespace lockstep::forecast
