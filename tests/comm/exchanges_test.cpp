// Exchanges of some of the buckets, and several exchanges under way at once.
#include <gtest/gtest.h>

#include <algorithm>
#include <future>

#include "comm/worlds.h"
#include "core/error.h"
#include "tests/comm/exchange_rank.h"
#include "tests/support/thread_world.h"

namespace lockstep::comm::exchanges_test {
namespace {

class ChosenBuckets : public testing::TestWithParam<int> {};
INSTANTIATE_TEST_SUITE_P(Ranks, ChosenBuckets, testing::Values(1, 2, 3, 4));

TEST_P(ChosenBuckets, are_summed_and_no_others) {
  const auto ranks = static_cast<float>(GetParam());
  run_ranks_as_threads(GetParam(), [&](World& world) {
    Rank rank(world, layout_of({64, 64, 64, 64}), {.bucket_bytes = kSlotBytes, .first_bucket_bytes = 1});
    ASSERT_EQ(rank.exchange->buckets().size(), 4u);
    for (const std::vector<int>& chosen : {std::vector<int>{1, 3}, {0}, {2}, {0, 1, 2, 3}}) {
      std::fill(rank.values().begin(), rank.values().end(), 1.0f);
      rank.exchange->begin(rank.gradients.span, {}, chosen);
      rank.exchange->complete(4, rank.compute->record());
      rank.exchange->finish(*rank.compute);
      rank.compute->synchronize();
      for (int bucket = 0; bucket < 4; ++bucket) {
        const bool sent = std::find(chosen.begin(), chosen.end(), bucket) != chosen.end();
        for (int i = 0; i < 64; ++i)
          ASSERT_EQ(rank.values()[static_cast<std::size_t>(64 * bucket + i)], sent ? ranks : 1.0f);
      }
    }
  });
}

TEST(Exchanges, a_chosen_bucket_that_was_not_started_is_missed) {
  const auto world = make_self_world();
  Rank rank(*world, layout_of({64, 64}), {.bucket_bytes = 1, .first_bucket_bytes = 1});
  rank.exchange->begin(rank.gradients.span, {}, std::vector<int>{1});
  rank.exchange->complete(1, Event());  // not chosen
  EXPECT_THROW(rank.exchange->finish(*rank.compute), Error);
  rank.exchange->complete(2, Event());
  EXPECT_NO_THROW(rank.exchange->finish(*rank.compute));
  rank.compute->synchronize();
}

TEST(Exchanges, the_next_one_begins_while_sums_are_on_their_way) {
  run_ranks_as_threads(2, [&](World& world) {
    Rank rank(world, layout_of({64, 64}), {.bucket_bytes = 1, .first_bucket_bytes = 1});
    const FlatArray later = make_array(Device{}, Dtype::f32, 128);
    std::fill(rank.values().begin(), rank.values().end(), 1.0f);
    std::fill(later.span.as<float>().begin(), later.span.as<float>().end(), 5.0f);
    std::promise<void> backward;
    rank.compute->host([&] { backward.get_future().wait(); });
    rank.exchange->begin(rank.gradients.span);
    rank.exchange->complete(2, rank.compute->record());
    const Event first = rank.exchange->summed(1);
    rank.exchange->begin(later.span);
    rank.exchange->complete(2, rank.compute->record());
    const Event second = rank.exchange->summed(1);
    EXPECT_FALSE(first.complete());
    backward.set_value();
    first.wait();
    for (float x : rank.values()) ASSERT_EQ(x, 2.0f);
    second.wait();
    for (float x : later.span.as<float>()) ASSERT_EQ(x, 10.0f);
  });
}

}  // namespace
}  // namespace lockstep::comm::exchanges_test
