// The messages of a round one by one, for tests.
#pragma once

#include <vector>

#include "comm/allreduce/whole_round.h"

namespace lockstep::comm {

struct OneMessage {
  int from = 0;
  int to = 0;
  std::int64_t elements = 0;
  friend bool operator==(const OneMessage&, const OneMessage&) = default;
};

/// Those of a rank are in the order in which it sends them.
inline std::vector<OneMessage> messages_of(const WholeRound& round) {
  std::vector<OneMessage> all;
  for (const SendGroup& each : round.sends) {
    for (int i = 0; i < each.messages; ++i)
      all.push_back({each.one_sender ? each.from : each.from + i, each.to + i, each.elements});
  }
  return all;
}

}  // namespace lockstep::comm
