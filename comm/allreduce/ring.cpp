// Ring all-reduce (Patarasuk & Yuan, JPDC 2009): p chunks travel round the ring, p-1 steps adding
// (reduce-scatter), p-1 steps replacing (all-gather). Bandwidth-optimal at any p: 2(p-1)/p of the array sent
// per rank. A step is one round, or one round per segment: then what arrives is added while it is still in
// the cache. Element order: chunk c is summed from rank c onwards round the ring, so bits depend on the
// element's place in the array.
#include <algorithm>

#include "comm/allreduce/rows.h"
#include "comm/allreduce/whole_round.h"

namespace lockstep::comm {
namespace {

constexpr Setting kRingSettings[] = {
    {"segment", SettingType::integer, "0",
     "segment size in elements sent per round; 0: the entire chunk. Smaller segments are reduced in the CPU "
     "cache, but each adds a round",
     "[0,inf)"},
};

/// How a chunk of at most `longest` elements is cut into rounds.
struct Segments {
  Segments(std::int64_t segment, std::int64_t longest)
      : size(segment > 0 ? segment : std::max<std::int64_t>(longest, 1)),
        rounds((longest + size - 1) / size) {}
  [[nodiscard]] Range of(Range chunk, std::int64_t index) const {
    const std::int64_t start = std::min(index * size, chunk.count);
    return {chunk.first + start, std::min(size, chunk.count - start)};
  }
  /// Segments of a chunk that are not empty.
  [[nodiscard]] std::int64_t in(Range chunk) const { return (chunk.count + size - 1) / size; }
  std::int64_t size;
  std::int64_t rounds;
};

/// The rounds of one rank, each by itself.
class RingRounds {
 public:
  RingRounds(int rank, int ranks, std::int64_t count, std::int64_t segment)
      : rank_(rank), ranks_(ranks), count_(count), segments_(segment, chunk(0).count) {}
  [[nodiscard]] std::int64_t size() const { return std::int64_t{2} * (ranks_ - 1) * segments_.rounds; }

  void tell(std::int64_t index, Round& round) const {
    round.sends.clear();
    round.receives.clear();
    const int step = static_cast<int>(index / segments_.rounds);
    const bool adds = step < ranks_ - 1;
    const int sent = rank_ + (adds ? 0 : ranks_) - step;
    const auto segment = [&](int chunk_index) {
      return segments_.of(chunk(chunk_index), index % segments_.rounds);
    };
    send(round, (rank_ + 1) % ranks_, segment(sent));
    receive(round, (rank_ + ranks_ - 1) % ranks_, segment(sent - 1),
            adds ? Arrival::add_as_left : Arrival::replace);
  }

 private:
  [[nodiscard]] Range chunk(int index) const {
    return chunk_of({0, count_}, ranks_, (index + 2 * ranks_) % ranks_);
  }

  int rank_, ranks_;
  std::int64_t count_;
  Segments segments_;
};

class Ring final : public Schedule {
 public:
  explicit Ring(std::int64_t segment) : segment_(segment) {}
  Plan plan(int rank, const Topology& topology, std::int64_t count) const override {
    return ring_plan(rank, topology.ranks(), count, segment_);
  }
  [[nodiscard]] Plan block_plan(int rank, const Topology& topology, std::int64_t blocks,
                                std::int64_t block) const override {
    return ring_plan(rank, topology.ranks(), blocks, blocks_in(segment_, block));
  }
  // Rank r sends chunk r - step in every step; the first chunks are one element longer.
  bool tell_round(const Topology& topology, std::int64_t count, std::int64_t index,
                  WholeRound& round) const override {
    const int ranks = topology.ranks();
    const Segments segments(segment_, chunk_of({0, count}, ranks, 0).count);
    const int step = static_cast<int>(index / segments.rounds);
    const int longer = static_cast<int>(count % ranks);
    const auto elements = [&](int chunk) {
      return segments.of(chunk_of({0, count}, ranks, chunk), index % segments.rounds).count;
    };
    round.clear(ranks);
    round.shift(step, step + 1, longer, ranks, elements(0));
    round.shift(step + longer, step + longer + 1, ranks - longer, ranks, elements(ranks - 1));
    if (step < ranks - 1) round.add_arrivals();
    return true;
  }
  Cost stated_cost(int rank, const Topology& topology, std::int64_t count) const override {
    return ring_cost(rank, topology.ranks(), count, segment_);
  }
  std::string_view name() const noexcept override { return "ring all-reduce"; }
  bool layout_invariant() const noexcept override { return false; }

 private:
  std::int64_t segment_;
};

}  // namespace

Plan ring_plan(int rank, int ranks, std::int64_t count, std::int64_t segment) {
  Plan plan;
  if (ranks == 1 || count == 0) return plan;
  const RingRounds rounds(rank, ranks, count, segment);
  plan.rounds.resize(static_cast<std::size_t>(rounds.size()));
  for (std::int64_t index = 0; index < rounds.size(); ++index)
    rounds.tell(index, plan.rounds[static_cast<std::size_t>(index)]);
  return plan;
}

// The first phase sends every chunk but rank + 1, the second every chunk but rank + 2.
Cost ring_cost(int rank, int ranks, std::int64_t count, std::int64_t segment) {
  if (ranks == 1 || count == 0) return {};
  const Segments segments(segment, chunk_of({0, count}, ranks, 0).count);
  Cost cost{.rounds = 2 * (static_cast<std::int64_t>(ranks) - 1) * segments.rounds};
  for (int index = 0; index < ranks; ++index) {
    const Range chunk = chunk_of({0, count}, ranks, index);
    const int times = 2 - (index == (rank + 1) % ranks) - (index == (rank + 2) % ranks);
    cost.messages += times * segments.in(chunk);
    cost.elements += times * chunk.count;
  }
  return cost;
}

std::unique_ptr<Schedule> make_ring(const Options& options) {
  return std::make_unique<Ring>(options.integer("segment"));
}

std::span<const Setting> ring_settings() noexcept { return kRingSettings; }

}  // namespace lockstep::comm
