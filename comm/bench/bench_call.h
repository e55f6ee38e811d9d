// What differs between the collectives of a benchmark: the array, the call, the correct result and the bus
// bandwidth. Sizes and factors are those of nccl-tests (doc/PERFORMANCE.md there).
#pragma once

#include <cstdint>
#include <string_view>

#include "comm/baseline.h"
#include "comm/bench/bench_pattern.h"
#include "comm/collectives.h"

namespace lockstep::comm {

/// Returns a name such as "all-gather".
[[nodiscard]] std::string_view name_of(BenchedCall::Kind kind);

/// A call on one rank, at one size.
class SizedCall {
 public:
  /// Rounds `elements` down to equal chunks, of at least one element.
  SizedCall(const BenchedCall& call, int rank, int ranks, std::int64_t elements);

  /// The elements that the size in a table stands for, and those of its column `count`.
  [[nodiscard]] std::int64_t elements() const noexcept { return elements_; }
  [[nodiscard]] std::int64_t count() const noexcept;
  /// The elements of the array, which for an all-to-all has the input and the output.
  [[nodiscard]] std::int64_t array_elements() const noexcept;
  /// The bus bandwidth divided by the algorithm bandwidth.
  [[nodiscard]] double bus_factor() const noexcept;

  /// Collective, enqueues.
  void run(Collectives& collectives, FlatSpan data, Stream& stream) const;
  /// Returns the wrong elements of this rank's result, in host memory, if `pattern` has filled all inputs.
  [[nodiscard]] std::int64_t count_wrong(const Pattern& pattern, FlatSpan data, bool scatters_to_start) const;

 private:
  [[nodiscard]] FlatSpan chunk(FlatSpan data, int index) const { return data.part(index * chunk_, chunk_); }

  BenchedCall call_;
  int rank_, ranks_;
  std::int64_t chunk_, elements_;
  Chunks chunks_;
};

}  // namespace lockstep::comm
