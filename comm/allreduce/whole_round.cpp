#include "comm/allreduce/whole_round.h"

#include <algorithm>

namespace lockstep::comm {

void WholeRound::clear(int ranks) {
  sends.clear();
  added.assign(static_cast<std::size_t>(ranks), 0);
}

void WholeRound::send(int from, int to, std::int64_t elements) {
  if (elements == 0) return;
  if (!sends.empty() && sends.back().elements == elements && sends.back().to + sends.back().messages == to) {
    SendGroup& last = sends.back();
    const bool alone = last.messages == 1;
    const bool same = last.from == from && (alone || last.one_sender);
    if (same || (last.from + last.messages == from && (alone || !last.one_sender))) {
      last.one_sender = same;
      ++last.messages;
      return;
    }
  }
  sends.push_back({.from = from, .to = to, .elements = elements});
}

void WholeRound::shift(int from, int to, int messages, int ranks, std::int64_t elements) {
  for (from %= ranks, to %= ranks; messages > 0 && elements > 0;) {
    const int part = std::min({messages, ranks - from, ranks - to});
    sends.push_back({from, to, part, false, elements});
    from = (from + part) % ranks;
    to = (to + part) % ranks;
    messages -= part;
  }
}

void WholeRound::spread(int from, int first, int ranks, std::int64_t elements) {
  if (elements == 0) return;
  const int before = std::clamp(from - first, 0, ranks);
  const int after = std::clamp(first + ranks - from - 1, 0, ranks);
  if (before > 0) sends.push_back({from, first, before, true, elements});
  if (after > 0) sends.push_back({from, first + ranks - after, after, true, elements});
}

void WholeRound::add_arrivals() {
  for (const SendGroup& each : sends) {
    std::int64_t* const receivers = &added[static_cast<std::size_t>(each.to)];
    for (int i = 0; i < each.messages; ++i) receivers[i] += each.elements;
  }
}

}  // namespace lockstep::comm
