// A compact description of one all-reduce round on all ranks, without payloads: similar messages share one
// entry. Used to simulate thousands of ranks, whose full plans would not fit in memory.
#pragma once

#include <cstdint>
#include <vector>

namespace lockstep::comm {

/// Message i goes to rank `to + i`. Its sender is `from` if `one_sender` is set, otherwise `from + i`.
struct SendGroup {
  int from = 0;
  int to = 0;
  int messages = 1;
  bool one_sender = false;
  std::int64_t elements = 0;  ///< per message
};

struct WholeRound {
  std::vector<SendGroup> sends;     ///< a rank sends its messages in this order
  std::vector<std::int64_t> added;  ///< per rank: elements that it adds or copies

  /// Resets the contents and keeps the capacity.
  void clear(int ranks);
  /// Adds a message, merging it into the previous entry if possible. Ignores empty messages.
  void send(int from, int to, std::int64_t elements);
  /// The same for message i from `from + i` to `to + i`, modulo `ranks`.
  void shift(int from, int to, int messages, int ranks, std::int64_t elements);
  /// `from` sends `elements` to each of the ranks `first`, `first + 1`, ... except itself.
  void spread(int from, int first, int ranks, std::int64_t elements);
  /// Counts the received elements as additions on their receivers.
  void add_arrivals();
};

}  // namespace lockstep::comm
