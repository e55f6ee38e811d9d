// The time of a step on one number of ranks, for any synchronisation rule: composes the rule's transfers
// (SyncTransfer) with the compute time.
#pragma once

#include <functional>
#include <vector>

#include "analysis/forecast/exchange_times.h"
#include "analysis/forecast/forecast.h"
#include "trainer/step/sync_traits.h"

namespace lockstep::forecast {

class StepModel {
 public:
  /// Times one exchange on the ranks of the first argument, by some all-reduce algorithm.
  using ExchangeTimer = std::function<double(ExchangeTimes&, const comm::WireShares&)>;

  /// Keeps non-owning references. There must be no obstacle().
  StepModel(const StepLoad& load, const Machine& machine, int ranks);

  /// The result lacks the name of the algorithm.
  [[nodiscard]] ForecastRow row(const ExchangeTimer& timer);

 private:
  /// When a transfer ends, counted from the end of the backward pass, and how long it communicates.
  struct Queue {
    double end_s = 0, busy_s = 0;
  };

  [[nodiscard]] double slowest_s() const;
  [[nodiscard]] double point_to_point_s(const trainer::SyncTransfer& transfer);
  [[nodiscard]] std::vector<StepLoad::Sum> sums_of(const trainer::SyncTransfer& transfer) const;
  [[nodiscard]] Queue all_reduce(const trainer::SyncTransfer& transfer, const ExchangeTimer& timer,
                                 double backward_s);

  const StepLoad& load_;
  const Machine& machine_;
  trainer::SyncTraits rule_;
  int members_;  ///< ranks of a group; 1 unless the rule has groups
  ForecastRow row_;
  double encode_s_per_byte_ = 0;
  double least_step_s_ = 0;  ///< set by the links of parameter servers
  ExchangeTimes all_, group_, cross_;
  std::vector<double> point_to_point_s_;  ///< by transfer
};

}  // namespace lockstep::forecast
