// Decides how many of a step's microbatches each rank computes (the split), from each rank's time per
// microbatch (its cost). It uses integers only, so ranks on different hardware reach the same decision.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

namespace lockstep::trainer {

/// Microbatches per step, by rank. Ranks take consecutive ranges of the step, in rank order.
using Split = std::vector<std::int64_t>;

[[nodiscard]] Split even_split(std::int64_t microbatches, int ranks);
/// The most that one rank is given. It bounds the buffers of a loader that must hold whole steps.
[[nodiscard]] std::int64_t largest_share(std::int64_t microbatches, int ranks);
/// Whether `split` deals all microbatches, and gives every rank between 1 and largest_share().
[[nodiscard]] bool is_valid_split(const Split& split, std::int64_t microbatches, int ranks);
/// The time of the rank that finishes last.
[[nodiscard]] std::int64_t makespan_ns(const Split& split, std::span<const std::int64_t> costs_ns);
/// A valid split with the smallest makespan, reached by moving microbatches away from the last rank to
/// finish.
[[nodiscard]] Split best_split(Split from, std::span<const std::int64_t> costs_ns);
/// "9, 9, 10, 4", or for many ranks "4 (rank 3) to 9 (rank 0)".
[[nodiscard]] std::string split_text(const Split& split);

/// Adds hysteresis: a new split must promise a gain in two consecutive measurements. The even split returns
/// as soon as no other is clearly better.
class SplitPlanner {
 public:
  enum class Verdict : std::uint8_t { keep, undecided, change };
  /// With `eager`, one measurement is enough for a large gain.
  enum class Mode : std::uint8_t { cautious, eager };

  /// `start` must be valid.
  explicit SplitPlanner(Split start);

  /// A cost of 0 means that the rank has no measurement.
  Verdict update(std::span<const std::int64_t> costs_ns, Mode mode = Mode::cautious);
  [[nodiscard]] const Split& split() const noexcept { return split_; }

 private:
  Split split_, even_;
  Split proposal_;  ///< from the previous measurement; may be empty
};

}  // namespace lockstep::trainer
