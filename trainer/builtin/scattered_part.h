// Stage-in for data that is larger than one node's disk (data.scatter). Each rank reads a range of the
// samples once, and sends each to its owner, which a permutation of all samples selects. The owner stores it
// in an anonymous local file. Training then treats every rank as a host with a shard (data/hosts.h), as the
// local shuffling of Nguyen et al., "Why Globally Re-shuffle?", IPDPS 2022.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "comm/collectives.h"
#include "data/dataset.h"
#include "data/sampler.h"
#include "job/files/scratch_files.h"

namespace lockstep::trainer {

class ScatteredPart final : public data::Dataset {
 public:
  /// Collective. `source` has all samples, or with a `shard` that has ranks, only those of this host. It must
  /// outlive the result, and have a sample for every rank. The parts depend only on the `seed`, the number of
  /// ranks and the shards. Throws Fault::data on all ranks if reading fails, or if `place` lacks space.
  ScatteredPart(const data::Dataset& source, const data::Portion& shard, const std::string& place,
                std::uint64_t seed, comm::Control& control);

  [[nodiscard]] std::int64_t size() const noexcept override { return std::ssize(origins_); }
  [[nodiscard]] std::span<const data::TensorSpec> sample() const noexcept override {
    return source_.sample();
  }
  void read(std::span<const std::int64_t> indices, data::SampleBuffers& into) const override;
  [[nodiscard]] std::string fact(std::string_view key) const override { return source_.fact(key); }
  [[nodiscard]] std::int64_t classes() const override { return source_.classes(); }
  [[nodiscard]] std::span<const data::FileRange> files() const noexcept override { return {&range_, 1}; }
  [[nodiscard]] std::string where(std::int64_t index) const override;
  /// Of this rank's file.
  [[nodiscard]] std::int64_t bytes() const noexcept { return size() * record_bytes_; }

 private:
  using Records = std::vector<std::byte>;  ///< a record is the tensors of one sample
  /// Samples [first, end) of the union.
  struct Range {
    std::int64_t first = 0, end = 0;
  };
  [[nodiscard]] int owner_of(std::int64_t sample) const { return static_cast<int>(order_(sample) % ranks_); }
  /// By owner.
  [[nodiscard]] std::vector<Records> read_block(Range block) const;
  /// Collective. `blocks` are the samples that each rank reads in this round.
  void scatter_round(const std::vector<Range>& blocks, comm::Control& control, Stream& stream);

  const data::Dataset& source_;
  std::int64_t source_first_;  ///< within the union
  int ranks_;
  data::EpochOrder order_;
  std::int64_t record_bytes_ = 0;
  std::optional<ScratchFiles> file_;
  std::vector<std::int64_t> origins_;  ///< of the stored samples, within the union
  data::FileRange range_;
};

}  // namespace lockstep::trainer
