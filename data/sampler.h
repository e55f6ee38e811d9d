// Which samples make up which microbatch. An epoch's order is a pseudo-random permutation f(seed, epoch) that
// is computed position by position (a Feistel network with cycle walking: Black and Rogaway, "Ciphers with
// Arbitrary Finite Domains", 2002), so any step is found without replaying what lies before and without
// memory.
#pragma once

#include <array>
#include <cstdint>
#include <string>
#include <vector>

namespace lockstep::data {

/// A rank's part of every step: microbatches [first, first + count) of the `per_step` global ones.
struct Shard {
  std::int64_t first = 0;
  std::int64_t count = 1;
  std::int64_t per_step = 1;
  int rank = 0;  ///< who takes it, of how many: only files pinned to ranks need to know
  int ranks = 1;
};
/// Contiguous, as even as possible (the first ranks take one more). Throws Fault::config when there are more
/// ranks than microbatches.
[[nodiscard]] Shard shard_of(int rank, int ranks, std::int64_t microbatches_per_step);

/// A host's part of data that is stored in shards (data/hosts.h). Its samples are dealt evenly over the
/// microbatches of its ranks in an epoch, so microbatches may be partly filled. All ranks have as many.
struct Portion {
  int index = 0, ranks = 0;  ///< this rank among those of its host; no ranks: the data is not in shards
  std::int64_t first = 0, samples = 0;  ///< within the union
  std::int64_t most = 0;                ///< samples per rank on the host where they are the most
  std::int64_t least = 0;               ///< and where they are the fewest, rounded down
  std::int64_t all = 0;                 ///< the samples of the union
};

/// What becomes of the samples of an epoch that do not fill a step: `drop` them (the next epoch reshuffles),
/// or `wrap`: the step takes the missing ones from the start of the same epoch's order.
enum class Tail : std::uint8_t { drop, wrap };

/// Steps of an epoch of `samples` when each takes `per_step` of them.
[[nodiscard]] std::int64_t steps_of(std::int64_t samples, std::int64_t per_step, Tail tail);

/// A permutation of [0, size).
class EpochOrder {
 public:
  EpochOrder(std::uint64_t seed, std::int64_t epoch, std::int64_t size);
  /// The sample at a position; 0 <= position < size.
  [[nodiscard]] std::int64_t operator()(std::int64_t position) const noexcept;

 private:
  [[nodiscard]] std::uint64_t encrypt(std::uint64_t value) const noexcept;
  static constexpr int kRounds = 8;
  std::array<std::uint64_t, kRounds> keys_{};
  std::uint64_t size_;
  int half_bits_;
};

/// The sample at `position` of an ascending subset of `count` <= `samples`. It takes one from each of `count`
/// equal strata, so data that is sorted by class keeps its proportions. The offset in the stratum is
/// pseudo-random, because a fixed stride could match a period of the data. It does not depend on the seed:
/// all runs are compared on the same samples.
[[nodiscard]] std::int64_t subset_sample(std::int64_t position, std::int64_t count, std::int64_t samples);

/// One microbatch of samples.
struct Pick {
  std::vector<std::int64_t> samples;  ///< always a whole microbatch; beyond `rows` the last sample repeats
  std::int64_t rows = 0;              ///< samples that count
  std::int64_t first_position = 0;    ///< global sample number of the first
  std::int64_t epoch = 0;
};

/// Deals the samples [begin, begin + samples) as microbatches.
struct SamplerOptions {
  std::int64_t begin = 0;
  std::int64_t samples = 0;
  std::int64_t microbatch = 1;
  Shard shard = {};
  Tail tail = Tail::drop;
  bool train = true;    ///< false: fixed order, one pass, the last microbatch partly filled
  bool shuffle = true;  ///< when training: another order every epoch, or the stored one
  bool local = false;   ///< the samples belong to this shard alone (files pinned to ranks): it deals them to
                        ///< its own microbatches only
  std::uint64_t seed = 0;
  std::int64_t steps =
      0;  ///< steps an epoch has; 0: what the samples give (shards of unlike size must agree)
  std::int64_t subset = 0;  ///< without `train`: so many samples, chosen by subset_sample(); 0: all
  Portion portion = {};
};

class Sampler {
 public:
  /// Throws Fault::config when no step can be filled.
  explicit Sampler(const SamplerOptions& options);
  [[nodiscard]] std::int64_t steps_per_epoch() const noexcept { return steps_; }
  /// Microbatch `j` (global number within the step) of step `step`.
  [[nodiscard]] Pick pick(std::int64_t step, std::int64_t j) const;
  /// A sentence on the samples that do not fill a step; empty when all do.
  [[nodiscard]] std::string tail_note() const;

 private:
  [[nodiscard]] std::int64_t per_step() const noexcept;
  SamplerOptions options_;
  std::int64_t steps_;
};

}  // namespace lockstep::data
