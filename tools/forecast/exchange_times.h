// How long exchanges take at one number of ranks; each size is computed once.
#pragma once

#include <map>
#include <memory>
#include <string>
#include <utility>

#include "comm/forecast/virtual_time.h"
#include "comm/forecast/wire_shares.h"

namespace lockstep::trainer {

class ExchangeTimes {
 public:
  explicit ExchangeTimes(comm::VirtualNetwork network);

  /// Seconds of an exchange whose exact part `schedule` sums. `name` tells schedules apart.
  [[nodiscard]] double seconds(const std::string& name, const comm::Schedule& schedule,
                               const comm::WireShares& wire);
  /// A bound below that: what single ranks send through their ports.
  [[nodiscard]] double least_s(const comm::Schedule& schedule, const comm::WireShares& wire) const;
  /// Whether the plan of the exchange's exact part fits into memory.
  [[nodiscard]] bool holds(const comm::Schedule& schedule, const comm::WireShares& wire) const;

 private:
  double sum_s(const std::string& name, const comm::Schedule& schedule, double bytes);

  comm::VirtualNetwork network_;
  std::unique_ptr<comm::Schedule> scatter_, gather_;
  std::map<std::pair<std::string, std::int64_t>, double> known_;
};

}  // namespace lockstep::trainer
