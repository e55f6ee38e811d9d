// Measures the cost of synchronising replicas every `period` steps and suggests a period. A step takes step_s
// + exchange_s / period on average. Longer periods have diminishing returns and increase replica drift, so
// the suggestion is the shortest period with at most 10 % overhead.
#pragma once

#include <cstdint>
#include <string>

#include "comm/collectives.h"

namespace lockstep::trainer {

struct ExchangeCost {
  double step_s = 0;      ///< a step without exchange, on the slowest rank
  double exchange_s = 0;  ///< measured from the arrival of the last rank
};

/// At least 1.
[[nodiscard]] std::int64_t suggested_period(const ExchangeCost& cost);

/// A log note with the overhead and speedup of this period, and the suggested period.
[[nodiscard]] std::string exchange_text(const ExchangeCost& cost, std::int64_t period);

/// Measures ExchangeCost during the first steps of a process.
class ExchangeMeter {
 public:
  struct Step {
    bool exchanged = false;  ///< the step ended with a blocking parameter exchange
    double seconds = 0;
    double waited_s = 0;  ///< the part of `seconds` spent waiting for other ranks
  };

  /// `period`: steps between blocking exchanges; 0 disables the measurement.
  explicit ExchangeMeter(std::int64_t period) : period_(period) {}

  /// Records a step; all ranks must record the same steps. The call that completes the measurement is
  /// collective and returns the same note on all ranks. Other calls return an empty string.
  [[nodiscard]] std::string note(const Step& step, comm::Control& control);

 private:
  [[nodiscard]] ExchangeCost measured(comm::Control& control) const;

  std::int64_t period_;
  bool warm_ = false;  ///< the first exchange, which allocates and connects, is over
  std::int64_t steps_ = 0, exchanges_ = 0;
  double computed_s_ = 0;         ///< in all steps
  double waited_between_s_ = 0;   ///< in steps without exchange
  double shortest_between_ = 0;   ///< shortest wait in such a step, in seconds
  double shortest_exchange_ = 0;  ///< in seconds
};

}  // namespace lockstep::trainer
