// The hierarchical all-reduce on more ranks than the conformance suite has: its bits, bytes and messages.
#include <gtest/gtest.h>

#include <algorithm>
#include <random>

#include "tests/comm/bits.h"

namespace lockstep::comm::stages_test {
namespace {

std::vector<float> summed(const Schedule& schedule, const Topology& topology, std::int64_t count) {
  auto arrays = normals(topology.ranks(), count);
  run_plans(schedule, arrays, topology);
  for (const auto& array : arrays) EXPECT_TRUE(equal_bits(array, arrays.front()));
  return arrays.front();
}

Cost most_of(const Schedule& schedule, const Topology& topology, std::int64_t count) {
  Cost most;
  for (int rank = 0; rank < topology.ranks(); ++rank) {
    const Cost cost = schedule.plan(rank, topology, count).cost();
    most = {cost.rounds, std::max(most.messages, cost.messages), std::max(most.elements, cost.elements)};
  }
  return most;
}

// The counts select entire arrays, chunks, and on 17 ranks several segments.
TEST(Stages, one_rank_per_node_gives_the_bits_of_halving_doubling) {
  const auto staged = schedule_named("hierarchical"), reference = schedule_named("halving_doubling");
  for (const int ranks : {2, 3, 6, 12, 17, 24, 37, 96}) {
    for (const std::int64_t count : {1, 61, ranks == 17 ? 600'011 : 20'011}) {
      const Topology topology = Topology::in_blocks(ranks, 1);
      EXPECT_TRUE(equal_bits(summed(*staged, topology, count), summed(*reference, topology, count)))
          << count << " elements on " << ranks << " ranks";
    }
  }
}

TEST(Stages, three_stages_give_those_bits_too) {
  const Topology topology = Topology::in_blocks(259, 1);
  EXPECT_TRUE(equal_bits(summed(*schedule_named("hierarchical"), topology, 9001),
                         summed(*schedule_named("halving_doubling"), topology, 9001)));
}

TEST(Stages, the_reproducible_variant_keeps_those_bits_on_any_nodes) {
  const auto reference = schedule_named("halving_doubling");
  std::vector<Topology> all = topologies();
  for (const int per_node : {2, 3, 4, 6, 20}) all.push_back(Topology::in_blocks(60, per_node));
  for (const Topology& topology : all)
    for (const std::int64_t count : {7, 20'011})
      EXPECT_TRUE(equal_bits(summed(*reproducible_hierarchical(), topology, count),
                             summed(*reference, topology, count)));
  const Topology threes = Topology::in_blocks(60, 3);  // the negative control
  EXPECT_FALSE(
      equal_bits(summed(*schedule_named("hierarchical"), threes, 61), summed(*reference, threes, 61)));
}

TEST(Stages, bits_do_not_depend_on_the_size_on_drawn_nodes) {
  std::mt19937 generator(1);  // NOLINT(cert-msc32-c,cert-msc51-cpp): the draws must repeat
  const auto staged = schedule_named("hierarchical");
  for (int draw = 0; draw < 8; ++draw) {
    std::vector<int> nodes(2 + generator() % 60);
    const auto node_count = 1 + generator() % 24;
    for (int& node : nodes) node = static_cast<int>(generator() % node_count);
    const Topology topology(nodes);
    auto large = normals(topology.ranks(), 30'011), small = large;
    for (auto& array : small) array.resize(5);
    run_plans(*staged, large, topology);
    run_plans(*staged, small, topology);
    for (std::size_t rank = 0; rank < nodes.size(); ++rank) {
      EXPECT_TRUE(equal_bits(large[rank], large.front())) << "draw " << draw;
      EXPECT_TRUE(std::equal(small[rank].begin(), small[rank].end(), large.front().begin())) << draw;
    }
  }
}

TEST(Stages, large_arrays_take_the_fewest_bytes_and_few_messages_on_any_number_of_nodes) {
  constexpr std::int64_t kCount = 1 << 22;
  for (const int nodes : {2, 3, 5, 6, 12, 17, 23, 96, 768, 1000, 1024}) {
    const Topology topology = Topology::in_blocks(nodes, 1);
    const double fewest = 2.0 * (nodes - 1) / nodes * kCount;
    const Cost cost = most_of(*schedule_named("hierarchical"), topology, kCount);
    EXPECT_LT(static_cast<double>(cost.elements), 1.03 * fewest) << nodes;  // unequal groups share unevenly
    double total = 0;
    for (const Plan& plan : plans_of(*schedule_named("hierarchical"), topology, kCount))
      total += static_cast<double>(plan.cost().elements);
    EXPECT_LT(total, 1.005 * nodes * fewest) << nodes;  // the chunks of unequal groups do not nest exactly
    EXPECT_LE(cost.messages, nodes < 768 ? 2 * 8 * 24 : 100) << nodes;
  }
  EXPECT_EQ(most_of(*schedule_named("halving_doubling"), 3, kCount).elements, 2 * kCount);  // 4/3 suffice
}

TEST(Stages, small_arrays_take_few_rounds) {
  for (const auto& [nodes, rounds] : {std::pair{3, 1}, {12, 1}, {96, 3}, {1024, 5}})
    EXPECT_LE(most_of(*schedule_named("hierarchical"), Topology::in_blocks(nodes, 1), 16).rounds, rounds);
}

}  // namespace
}  // namespace lockstep::comm::stages_test
