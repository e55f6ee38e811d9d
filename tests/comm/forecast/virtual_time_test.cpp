// Sums in virtual time: the messages are those of the plans, the seconds those of the papers' formulas, and a
// better network never makes a sum slower.
#include "comm/forecast/virtual_time.h"

#include <gtest/gtest.h>

#include <bit>

#include "comm/forecast/planned_allreduce.h"
#include "comm/named.h"
#include "tests/comm/plans.h"
#include "tests/comm/whole_rounds.h"

namespace lockstep::comm::virtual_time_test {
namespace {

/// The sends of each rank, as a plan states them.
std::vector<Cost> costs_of(PlannedAllreduce& sum, int ranks) {
  std::vector<Cost> costs(static_cast<std::size_t>(ranks), Cost{.rounds = sum.rounds()});
  for (std::int64_t index = 0; index < sum.rounds(); ++index) {
    for (const OneMessage& message : messages_of(sum.round(index))) {
      Cost& cost = costs[static_cast<std::size_t>(message.from)];
      cost.messages += 1;
      cost.elements += message.elements;
    }
  }
  return costs;
}

void expect_messages_of_plans(const NamedSchedule& each, const Topology& topology, std::int64_t count) {
  PlannedAllreduce sum(*each.schedule, topology, count);
  const std::vector<Cost> costs = costs_of(sum, topology.ranks());
  for (int rank = 0; rank < topology.ranks(); ++rank) {
    const Plan plan = each.schedule->plan(rank, topology, count);
    EXPECT_EQ(costs[static_cast<std::size_t>(rank)], plan.cost())
        << each.name << ", rank " << rank << " of " << topology.ranks() << ", " << count << " elements";
  }
}

TEST(PlannedAllreduce, has_the_messages_and_bytes_of_the_plans_at_1_to_17_ranks) {
  for (const NamedSchedule& each : all_schedules()) {
    for (int ranks = 1; ranks <= 17; ++ranks)
      for (const std::int64_t count : {0, 1, 97, 4096}) expect_messages_of_plans(each, ranks, count);
    for (const Topology& topology : topologies()) expect_messages_of_plans(each, topology, 97);
  }
}

TEST(PlannedAllreduce, a_lost_message_would_be_seen) {  // negative control
  const auto ring = schedule_named("ring");
  const Topology four(4);
  PlannedAllreduce shorter(*ring, four, 96);
  EXPECT_NE(costs_of(shorter, 4)[0], ring->plan(0, 4, 97).cost());
}

constexpr double kLatency = 3e-6, kByte = 8e-11, kAdd = 1e-10;

VirtualNetwork flat(int ranks) {
  std::vector<int> nodes;
  for (int rank = 0; rank < ranks; ++rank) nodes.push_back(rank);
  return {.topology = Topology(nodes),
          .inside = {kLatency, kByte},
          .across = {kLatency, kByte},
          .add_s_per_byte = kAdd};
}

/// The formula's seconds: latencies, array lengths sent and added one after another.
struct Formula {
  double latencies, sent, added;
  [[nodiscard]] double seconds(std::int64_t count) const {
    const double bytes = 4.0 * static_cast<double>(count);
    return latencies * kLatency + sent * bytes * kByte + added * bytes * kAdd;
  }
};

void expect_formula(const std::string& name, int ranks, const Formula& formula) {
  const std::int64_t count = std::int64_t{5040} * ranks;  // equal chunks
  const double wanted = formula.seconds(count);
  EXPECT_NEAR(sum_s(*schedule_called(name), flat(ranks), count), wanted, 1e-9 * wanted)
      << name << ", " << ranks << " ranks";
}

TEST(SumTime, is_that_of_the_ring_at_any_number_of_ranks) {
  for (const int ranks : {2, 3, 5, 8, 17, 64, 100}) {
    const double p = ranks;
    expect_formula("ring", ranks, {2 * (p - 1), 2 * (p - 1) / p, (p - 1) / p});
  }
}

TEST(SumTime, is_that_of_recursive_doubling_and_its_fold) {
  for (const int ranks : {2, 4, 16, 64, 256}) {
    const double steps = std::bit_width(static_cast<unsigned>(ranks)) - 1;
    expect_formula("recursive_doubling", ranks, {steps, steps, steps});
  }
  expect_formula("recursive_doubling", 5, {4, 4, 3});
  expect_formula("recursive_doubling", 17, {6, 6, 5});
}

TEST(SumTime, is_that_of_halving_doubling_and_of_shots) {
  for (const int ranks : {2, 4, 16, 64}) {
    const double p = ranks, steps = std::bit_width(static_cast<unsigned>(ranks)) - 1;
    expect_formula("halving_doubling", ranks, {2 * steps, 2 * (p - 1) / p, (p - 1) / p});
  }
  expect_formula("one_shot", 2, {1, 1, 1});
  expect_formula("one_shot", 8, {7, 7, 7});
  expect_formula("two_shot", 8, {14, 14.0 / 8, 7.0 / 8});
}

/// One segment goes up from the deepest leaf and down again; ranks work in both trees at once.
TEST(SumTime, of_a_tree_without_pipeline_is_its_depth_twice) {
  for (const int ranks : {4, 16, 64, 256}) {
    const double depth = std::bit_width(static_cast<unsigned>(ranks)) - 1;
    const std::int64_t count = 1 << 16;
    const double seconds = sum_s(*schedule_called("double_tree:segment=65536"), flat(ranks), count);
    const double once = Formula{1, 0.5, 0}.seconds(count);
    const double added = depth * Formula{0, 0, 1}.seconds(count);
    EXPECT_GE(seconds, 2 * depth * once);
    EXPECT_LE(seconds, 4 * depth * once + added);
  }
}

std::vector<std::pair<std::string, VirtualNetwork>> networks() {
  std::vector<std::pair<std::string, VirtualNetwork>> all;
  for (const char* text :
       {"full", "fat_tree:leaf=2,oversubscription=3", "dragonfly:group=2,taper=4", "torus"}) {
    std::vector<int> nodes;
    for (int rank = 0; rank < 24; ++rank) nodes.push_back(rank / 2);
    const auto [name, settings] = part_called(fabrics(), text);
    VirtualNetwork network = flat(24);
    network.topology = Topology(nodes);
    network.inside = {kLatency / 10, kByte / 10};
    network.fabric = fabrics().create(name, settings, 12);
    all.emplace_back(text, network);
  }
  return all;
}

TEST(SumTime, never_grows_with_bandwidth_or_with_less_latency) {
  for (const auto& [name, network] : networks()) {
    for (const NamedSchedule& each : all_schedules()) {
      if (has_tiny_segments(each.name)) continue;
      double before = sum_s(*each.schedule, network, 100'003);
      VirtualNetwork better = network;
      for (int turn = 0; turn < 6; ++turn) {
        (turn % 2 == 0 ? better.across.s_per_byte : better.across.latency_s) *= 0.7;
        const double seconds = sum_s(*each.schedule, better, 100'003);
        EXPECT_LT(seconds, before) << each.name << " on " << name;
        before = seconds;
      }
    }
  }
}

TEST(SumTime, waits_for_the_last_rank_and_no_longer_than_a_whole_sum) {
  const VirtualNetwork network = flat(8);
  for (const NamedSchedule& each : all_schedules()) {
    if (has_tiny_segments(each.name)) continue;
    const double alone = sum_s(*each.schedule, network, 10'000);
    std::vector<double> start(8, 0);
    start[5] = 1;
    for (const double end : allreduce_finish_times_s(*each.schedule, network, 10'000, start)) {
      EXPECT_GT(end, 1) << each.name;
      EXPECT_LE(end, 1 + alone * 1.0001) << each.name;
    }
  }
}

TEST(SumTime, ranks_of_a_node_share_its_link) {
  VirtualNetwork network = flat(16);
  std::vector<int> nodes;
  for (int rank = 0; rank < 16; ++rank) nodes.push_back(rank / 4);
  network.topology = Topology(nodes);
  const auto seconds = [&](const char* name) { return sum_s(*schedule_called(name), network, 1 << 22); };
  EXPECT_GT(seconds("recursive_doubling"),
            1.5 * sum_s(*schedule_called("recursive_doubling"), flat(16), 1 << 22));
  EXPECT_NEAR(seconds("ring"), sum_s(*schedule_called("ring"), flat(16), 1 << 22), 1e-6)
      << "one rank of a node sends to another node";
  EXPECT_LT(seconds("hierarchical"), seconds("two_shot"));
}

}  // namespace
}  // namespace lockstep::comm::virtual_time_test
