// Gradient accumulation in a fixed order: a balanced binary tree over the microbatch index (ceil(n/2) leaves
// on the left, floor(n/2) on the right). With a power-of-two number of ranks and equal microbatch counts, a
// halving-doubling all-reduce then completes one fixed tree over the global index (see trainer/README.md).
// A microbatches need at most ceil(log2 A) + 1 arrays, including the gradient array.
//
// The backward pass of microbatch j overwrites target(j), which for the last one is the gradient array.
// complete(j, n, stream) propagates elements [0, n) up the tree. During the last microbatch the propagated
// elements are this rank's total, so the caller can record an event and start exchanging them.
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
  /// Marks elements [0, elements) of target(microbatch) as written, in stream order, and enqueues the
  /// addition of pending partial sums. May be called with growing `elements`; must be called with the full
  /// count before the next microbatch.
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
  std::int64_t merged_ = 0;  ///< elements of the current microbatch already propagated
};

/// Number of arrays that an accumulator over `microbatches` needs.
[[nodiscard]] int tree_arrays(int microbatches);

}  // namespace lockstep::comm
