// Simulated gradient exchange times for one number of ranks, cached by size.
#pragma once

#include <map>
#include <memory>
#include <string>
#include <utility>

#include "comm/forecast/virtual_time.h"
#include "comm/forecast/wire_shares.h"

namespace lockstep::forecast {

class ExchangeTimes {
 public:
  explicit ExchangeTimes(comm::VirtualNetwork network);

  [[nodiscard]] const comm::VirtualNetwork& network() const noexcept { return network_; }
  /// Duration of an exchange that uses `schedule` for its all-reduce. `name` is the algorithm's cache key.
  [[nodiscard]] double seconds(const std::string& name, const comm::Schedule& schedule,
                               const comm::WireShares& wire);
  /// A lower bound on seconds(), from the bytes that individual ranks send.
  [[nodiscard]] double least_s(const comm::Schedule& schedule, const comm::WireShares& wire) const;
  /// Whether the plan of the all-reduce fits in memory.
  [[nodiscard]] bool holds(const comm::Schedule& schedule, const comm::WireShares& wire) const;

 private:
  double sum_s(const std::string& name, const comm::Schedule& schedule, double bytes);

  comm::VirtualNetwork network_;
  std::unique_ptr<comm::Schedule> scatter_, gather_;
  std::map<std::pair<std::string, std::int64_t>, double> known_;
};

}  // namespace lockstep::forecast
