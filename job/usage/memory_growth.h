// Tells a leak from the ordinary ups and downs of memory use, in constant time and space per sample.
//
// Time is divided into *periods*, at several scales from half a second to weeks. The *floor* of a period is
// its sample with the least memory, so activations and other temporary memory do not affect it. Memory
// *grows* if, at some scale, the floors of the last four periods rise steadily while steps are made, and by
// so much that the limit is at most three such rises away.
#pragma once

#include <array>
#include <cstdint>
#include <deque>
#include <optional>

#include "job/usage/usage_record.h"

namespace lockstep::trainer {

enum class MemoryOwner : std::uint8_t { ranks, workers, shared, other };

struct MemoryGrowth {
  MemoryOwner owner = MemoryOwner::other;  ///< the owner of most of the increase
  double bytes_per_s = 0;
  double bytes_per_step = 0;
};

class GrowthDetector {
 public:
  /// Adds a sample. Samples from before the end of the first step are ignored, because that step allocates
  /// the optimizer's state.
  void add(const MemorySample& sample);
  /// Returns the growth at the longest time scale that shows any, or nothing. `headroom` is the number of
  /// bytes left until the limit.
  [[nodiscard]] std::optional<MemoryGrowth> growth(std::int64_t headroom) const;

 private:
  struct Period {
    double began_s = 0, floor_s = 0;
    std::int64_t first_step = 0, last_step = 0, floor_step = 0, floor = 0;
    std::array<std::int64_t, 4> parts = {};  ///< the bytes of the floor, indexed by MemoryOwner
  };
  using Periods = std::deque<Period>;  ///< the last one is incomplete

  [[nodiscard]] static std::optional<MemoryGrowth> growth_in(const Periods& periods, std::int64_t headroom);

  std::array<Periods, 22> scales_;
};

}  // namespace lockstep::trainer
