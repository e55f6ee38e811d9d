// Reduce-scatter and all-gather of an array that is split into one chunk per rank. Both take ceil(log2 p)
// steps on p ranks, and together they send the bytes of a bandwidth-optimal all-reduce.
#pragma once

#include <cstdint>
#include <vector>

#include "comm/allreduce/schedule.h"

namespace lockstep::comm {

/// Chunk i is elements [bounds[i], bounds[i + 1]), possibly none, and belongs to rank owners[i].
struct Chunks {
  std::vector<int> owners;           ///< every rank once
  std::vector<std::int64_t> bounds;  ///< ascending, from 0 to the size of the array

  [[nodiscard]] int size() const noexcept { return static_cast<int>(owners.size()); }
  [[nodiscard]] int owner(int index) const { return owners.begin()[index]; }
  [[nodiscard]] int index_of(int rank) const;
  /// The elements of `count` consecutive chunks.
  [[nodiscard]] Range range(int first, int count = 1) const;
  /// Whether the chunks have equal sizes and are in rank order, as NCCL requires.
  [[nodiscard]] bool regular() const;
  friend auto operator<=>(const Chunks&, const Chunks&) = default;
};

[[nodiscard]] std::vector<int> rank_order(int ranks);
/// The order of owners with which each step of a reduce-scatter sends contiguous data: bit-reversed ranks.
/// Other orders send the same bytes to the same peers, but in more messages.
[[nodiscard]] std::vector<int> halving_order(int ranks);

/// Chunks whose sizes differ by at most `unit`, which must divide `count`.
[[nodiscard]] Chunks even_chunks(std::vector<int> owners, std::int64_t count, std::int64_t unit = 1);

/// Recursive halving with the summation order of the halving-doubling all-reduce. On any number of ranks, a
/// rank sends every element outside its own chunk exactly once.
[[nodiscard]] Plan reduce_scatter_plan(int rank, const Chunks& chunks);

/// Bruck et al., IEEE TPDS 8(11), 1997, without the rotation: chunks that wrap around the end of the array
/// are two messages. A rank sends p - 1 chunks.
[[nodiscard]] Plan all_gather_plan(int rank, const Chunks& chunks);

}  // namespace lockstep::comm
