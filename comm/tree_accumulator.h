// Sums a rank's microbatch gradients by the balanced binary tree over the microbatch index (left part
// ceil(n/2), right part floor(n/2) leaves). So on a power-of-two number of ranks with equally many
// microbatches a halving-doubling exchange completes one fixed tree over the global index (see
// docs/architecture.md). With A microbatches it holds at most ceil(log2 A) + 1 arrays, the gradient array
// included.
//
// Backward of microbatch j overwrites target(j), for the last one the gradient array itself. complete(j, n,
// stream) carries elements [0, n) up the tree; during the last microbatch what has been carried is this
// rank's sum, so record an event and hand it to the exchange.
#pragma once

#include <cstdint>
#include <vector>

#include "core/device/flat_span.h"
#include "core/device/memory.h"
#include "core/device/stream.h"

namespace lockstep::comm {

/// Microbatches come in order 0, 1, ..., once each per step; the same object serves every step.
class TreeAccumulator {
 public:
  /// `gradients` becomes the array that holds this rank's sum after the last of `microbatches`.
  TreeAccumulator(FlatSpan gradients, int microbatches);

  [[nodiscard]] FlatSpan target(int microbatch) const;
  /// Elements [0, elements) of target(microbatch) are written, in stream order; adds what is waiting for
  /// them. May be called with growing `elements`; before the next microbatch it must have been called with
  /// the whole count. Enqueues.
  void complete(int microbatch, std::int64_t elements, Stream& compute);
  [[nodiscard]] int arrays() const noexcept { return static_cast<int>(arrays_.size()); }

  /// What happens with one microbatch: where its gradient goes, and the partial sums to add from the left, in
  /// order.
  struct Leaf {
    int array = 0;
    std::vector<int> merges;
  };

 private:
  [[nodiscard]] const Leaf& leaf(int microbatch) const;

  std::vector<FlatArray> owned_;
  std::vector<FlatSpan> arrays_;
  std::vector<Leaf> leaves_;
  int current_ = -1;
  std::int64_t merged_ = 0;  ///< elements of the current microbatch already carried up
};

/// How many arrays one over `microbatches` holds.
[[nodiscard]] int tree_arrays(int microbatches);

}  // namespace lockstep::comm
