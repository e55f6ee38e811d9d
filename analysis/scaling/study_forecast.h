// The forecast of a scaling study.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

namespace lockstep::scaling {

enum class Mode { strong, weak };
[[nodiscard]] const char* mode_name(Mode mode);

/// A forecast point.
struct Predicted {
  Mode mode = Mode::strong;
  int ranks = 1;
  std::int64_t batch = 0;  ///< global
  std::string schedule;    ///< the all-reduce algorithm
  double step_ms = 0;
  double compute_ms = 0;                     ///< of the slowest rank
  double even_ms = 0;                        ///< of the average rank
  double speedup = 1;                        ///< relative to one rank
  int nodes = 0;                             ///< 0: unknown
  double speedup_low = 0, speedup_high = 0;  ///< the range of `speedup`; 0: unknown
  double unexplained_ms = 0;                 ///< part of the step that was measured but is not simulated
  bool default_link = false;                 ///< the link between nodes was neither measured nor specified
  std::string settings = {};                 ///< of its curve; empty: the first curve of its mode
  [[nodiscard]] double efficiency() const { return speedup / ranks; }
};

/// The largest relative error at which the forecast model counts as explaining a measured point.
inline constexpr double kLargestModelError = 0.1;

/// Beyond this multiple of the largest measured size, a forecast is not presented as evidence: two doublings
/// often cross a boundary of the machine, such as that of a node or a switch.
inline constexpr int kFarExtrapolation = 4;
/// How far a forecast lies beyond the measured sizes, the largest of which has `measured_ranks`; empty if it
/// does not.
[[nodiscard]] std::string extrapolation_text(int measured_sizes, int measured_ranks, int forecast_ranks);

/// A measured point and the step time that the forecast model gives for it.
struct CheckedPoint {
  Mode mode = Mode::strong;
  int ranks = 1;
  double measured_ms = 0, model_ms = 0;
  std::string settings = {};  ///< as in Predicted
};

/// The last point of a mode with different settings.
struct Alternative {
  Mode mode = Mode::strong;
  std::string settings;
  double gain = 1;  ///< relative throughput
};

struct StudyForecast {
  std::string machine;  ///< the assumed network and nodes
  std::vector<Predicted> points;
  std::vector<Alternative> alternatives;  ///< the best first
  std::vector<std::string> notes;         ///< scope and limitations of the forecast
  std::vector<CheckedPoint> checks = {};
};

}  // namespace lockstep::scaling
