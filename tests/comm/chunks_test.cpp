// Reduce-scatter and all-gather: the bits of the all-reduce, the counted bytes, and the number of messages.
#include "comm/chunks.h"

#include <gtest/gtest.h>

#include <bit>
#include <cstring>

#include "comm/collectives.h"
#include "core/error.h"
#include "core/random.h"
#include "tests/support/thread_world.h"

namespace lockstep::comm::chunks_test {
namespace {

void expect_all_reduce(World& world, const Chunks& chunks, bool even) {
  const auto ranks = make_collectives(world.transport(60), schedule_called("halving_doubling"));
  const auto stream = make_stream(Device{});
  const std::int64_t count = chunks.bounds.back();
  const RandomSource random(1, "chunks", static_cast<std::uint64_t>(world.rank()));
  std::vector<float> data;
  for (std::uint64_t i = 0; i < 1009; ++i) data.push_back(random.normal(i));
  while (std::ssize(data) < count) {
    const std::vector<float> copy = data;
    data.insert(data.end(), copy.begin(), copy.end());
  }
  data.resize(static_cast<std::size_t>(count));
  std::vector<float> expected = data;
  const auto elements_sent = [&] {
    stream->synchronize();
    return ranks->traffic().bytes / 4;
  };
  ranks->reduce_scatter(flat(std::span(data)), chunks, *stream);
  const std::int64_t scattered = elements_sent();
  EXPECT_EQ(scattered, count - chunks.range(chunks.index_of(world.rank())).count);
  ranks->all_gather(flat(std::span(data)), chunks, *stream);
  const std::int64_t gathered = elements_sent() - scattered;
  EXPECT_EQ(gathered, all_gather_plan(world.rank(), chunks).cost().elements);
  EXPECT_LE(gathered, (world.size() - 1) * (even ? chunks.range(0).count : count));
  EXPECT_EQ(data == expected, world.size() == 1 || count == 0);
  ranks->sum(flat(std::span(expected)), *stream);
  stream->synchronize();
  EXPECT_TRUE(count == 0 || std::memcmp(data.data(), expected.data(), 4 * data.size()) == 0)
      << count << " elements on " << world.size() << " ranks";
}

TEST(Chunks, reduce_scatter_then_all_gather_has_the_bits_of_the_all_reduce) {
  for (const int ranks : {1, 2, 3, 4, 5, 7, 11}) {
    run_ranks_as_threads(ranks, [&](World& world) {
      for (const std::int64_t count : {0, 1, 1009}) {
        expect_all_reduce(world, even_chunks(halving_order(ranks), count), true);
        expect_all_reduce(world, even_chunks(rank_order(ranks), count), true);
      }
      Chunks uneven{halving_order(ranks), {}};
      for (std::int64_t i = 0; i <= ranks; ++i) uneven.bounds.push_back(i / 2 * (i / 2) * 13);
      expect_all_reduce(world, uneven, false);
    });
  }
}

TEST(Chunks, large_arrays_are_reduced_in_segments) {
  const Chunks chunks = even_chunks(halving_order(3), 2'500'009);
  EXPECT_EQ(reduce_scatter_plan(0, chunks).cost().rounds, 3);
  run_ranks_as_threads(3, [&](World& world) { expect_all_reduce(world, chunks, true); });
}

TEST(Chunks, messages_grow_with_the_logarithm_of_the_ranks) {
  for (const int ranks : {64, 101, 1023}) {
    const Chunks chunks = even_chunks(halving_order(ranks), 100'003);
    const auto steps = static_cast<int>(std::bit_width(static_cast<unsigned>(ranks - 1)));
    for (int rank = 0; rank < ranks; rank += 9) {
      EXPECT_LE(reduce_scatter_plan(rank, chunks).cost().messages, 3 * steps);
      EXPECT_LE(all_gather_plan(rank, chunks).cost().messages, 2 * steps);
    }
    EXPECT_GT(reduce_scatter_plan(1, even_chunks(rank_order(ranks), 100'003)).cost().messages, 3 * steps);
  }
}

TEST(Chunks, that_do_not_cover_the_array_are_rejected) {
  run_ranks_as_threads(1, [](World& world) {
    const auto ranks = make_collectives(world.transport(60), schedule_called("ring"));
    EXPECT_THROW(ranks->all_gather({}, even_chunks({0}, 5), *make_stream(Device{})), Error);
  });
}

}  // namespace
}  // namespace lockstep::comm::chunks_test
