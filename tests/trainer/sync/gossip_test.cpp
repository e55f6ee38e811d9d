// Replicas that hear a few others: what mixing keeps, how fast it makes them equal, and who waits for whom.
#include <gtest/gtest.h>

#include <chrono>
#include <cmath>
#include <future>
#include <numbers>
#include <numeric>
#include <vector>

#include "tests/support/slow_machine.h"
#include "tests/trainer/sync/rule_bench.h"
#include "tests/trainer/sync/rule_runs.h"
#include "trainer/sync/links.h"

namespace lockstep::trainer::gossip_test {
namespace {

Overrides gossip(const std::string& graph) {
  return {"sync.name=gossip", "sync.gossip.graph=" + graph, "batch.global=16"};
}

float squared(int rank) { return static_cast<float>(rank * rank); }

/// All replicas after each number of steps from 0 on, when nobody learns anything.
std::vector<std::vector<float>> mixed(const std::string& graph, int ranks, int steps) {
  std::vector<std::vector<float>> after(static_cast<std::size_t>(steps + 1),
                                        std::vector<float>(static_cast<std::size_t>(ranks)));
  on_benches(ranks, gossip(graph), squared, [&](RuleBench& bench, int rank) {
    for (std::size_t step = 0; step < after.size(); ++step) {
      if (step > 0) bench.step(0, 0);
      after[step][static_cast<std::size_t>(rank)] = bench.value();
    }
  });
  return after;
}

double mean_of(const std::vector<float>& values) {
  return std::accumulate(values.begin(), values.end(), 0.0) / static_cast<double>(values.size());
}

/// Euclidean distance of replicas from their mean.
double spread_of(const std::vector<float>& values) {
  double squares = 0;
  for (const float value : values) squares += std::pow(static_cast<double>(value) - mean_of(values), 2);
  return std::sqrt(squares);
}

TEST(Gossip, keeps_the_mean_of_all_replicas) {
  for (const char* graph : {"ring", "exponential", "one_peer"}) {
    for (const int ranks : {2, 3, 4, 6, 8}) {
      const auto after = mixed(graph, ranks, 5);
      EXPECT_NEAR(mean_of(after.back()), mean_of(after.front()), 1e-4) << graph << ", " << ranks;
      EXPECT_LT(spread_of(after.back()), spread_of(after.front())) << graph << ", " << ranks;
    }
  }
}

TEST(Gossip, with_one_peer_makes_replicas_equal_within_log2_of_ranks_steps) {
  for (const auto& [ranks, steps] : {std::pair{2, 1}, {4, 2}, {8, 3}}) {
    const auto after = mixed("one_peer", ranks, steps);
    EXPECT_EQ(spread_of(after.back()), 0) << ranks;
    EXPECT_GT(spread_of(after[after.size() - 2]), 0) << ranks;
  }
  EXPECT_GT(spread_of(mixed("one_peer", 6, 3).back()), 0.1);  // negative control: no power of two
}

/// The second largest eigenvalue of the weights.
TEST(Gossip, brings_replicas_together_as_fast_as_its_graph_can) {
  const double ring = (1 + 2 * std::cos(2 * std::numbers::pi / 8)) / 3;
  for (const auto& [graph, factor] : {std::pair{"ring", ring}, {"exponential", 0.5}}) {
    const auto after = mixed(graph, 8, 6);
    for (std::size_t step = 1; step < after.size(); ++step)
      EXPECT_LE(spread_of(after[step]), factor * spread_of(after[step - 1]) + 1e-5) << graph << ", " << step;
  }
}

/// x(i) = sum over j of w(i, j) x(j) - rate * g(i), with each gradient taken before mixing.
TEST(Gossip, applies_own_gradients_to_the_mixed_parameters) {
  on_benches(2, gossip("ring"), squared, [&](RuleBench& bench, int rank) {
    bench.step(0.5f, 0.5f, 4);
    EXPECT_EQ(bench.value(), 0.5f - 0.25f * (squared(rank) - 4));
  });
}

/// Where replicas end of which rank 0 has two microbatches of three, and its loss is least at 0, rank 1's
/// at 3. And what they settle on.
std::pair<double, double> trained_on_unequal_shares(const std::vector<float>& factors) {
  std::vector<float> replicas(2), settled(2);
  const Overrides overrides{"sync.name=gossip", "batch.global=6", "batch.microbatch=2"};
  on_benches(2, overrides, squared, [&](RuleBench& bench, int rank) {
    const auto self = static_cast<std::size_t>(rank);
    for (int step = 0; step < 800; ++step) bench.step(0.02f * factors[self], 1, 3 * squared(rank));
    replicas[self] = bench.value();
    bench.rule().average_replicas();
    bench.step(0, 0);
    settled[self] = bench.value();
  });
  return {mean_of(replicas), mean_of(settled)};
}

TEST(Gossip, lets_all_samples_count_alike) {
  const auto [mean, settled] = trained_on_unequal_shares({1, 1});
  EXPECT_NEAR(mean, 1, 0.03);
  EXPECT_NEAR(settled, mean, 1e-5) << "mixing keeps the mean of replicas";
  EXPECT_GT(trained_on_unequal_shares({0.75f, 1.5f}).first, 1.4) << "negative control: ranks count alike";
}

/// Rank 0 sends to all and hears one: no weights of their own would leave the mean of replicas as it is.
const Links kUneven{{1, 2, 3}, {2}, {3}, {0}};

Overrides uneven(const Overrides& more = {}) {
  Overrides all = gossip("directed");
  all.emplace_back("sync.gossip.links=[0,1, 0,2, 0,3, 1,2, 2,3, 3,0]");
  all.insert(all.end(), more.begin(), more.end());
  return all;
}

TEST(PushSum, weights_settle_where_each_rank_receives_what_it_sends) {
  const std::vector<double> weights = push_sum_weights(kUneven);
  EXPECT_NEAR(std::accumulate(weights.begin(), weights.end(), 0.0), 4, 1e-12);
  std::vector<double> received(4);
  for (std::size_t rank = 0; rank < 4; ++rank) {
    const double part = weights[rank] / static_cast<double>(kUneven[rank].size() + 1);
    received[rank] += part;
    for (const int to : kUneven[rank]) received[static_cast<std::size_t>(to)] += part;
  }
  for (std::size_t rank = 0; rank < 4; ++rank) EXPECT_NEAR(received[rank], weights[rank], 1e-12) << rank;
  EXPECT_GT(weights[3], 1.2 * weights[0]);
  EXPECT_EQ(push_sum_weights({{1}, {2}, {0}}), (std::vector<double>{1, 1, 1}));
}

TEST(PushSum, mixing_keeps_the_weighted_sum_of_replicas) {
  const std::vector<double> weights = push_sum_weights(kUneven);
  std::vector<float> replicas(4);
  on_benches(4, uneven(), squared, [&](RuleBench& bench, int rank) {
    for (int step = 0; step < 60; ++step) bench.step(0, 0);
    replicas[static_cast<std::size_t>(rank)] = bench.value();
  });
  const double expected = (weights[1] + 4 * weights[2] + 9 * weights[3]) / 4;
  for (const float replica : replicas) EXPECT_NEAR(replica, expected, 1e-4);
  EXPECT_GT(std::abs(expected - 3.5), 0.1) << "negative control: the plain mean is another";
}

/// Where replicas end whose losses are least at 0, 1, 4 and 9: the mean of them, if all count alike.
double trained_mean(const std::vector<double>& factors) {
  std::vector<float> replicas(4);
  on_benches(
      4, uneven(), [](int) { return 0.0f; },
      [&](RuleBench& bench, int rank) {
        const auto self = static_cast<std::size_t>(rank);
        for (int step = 0; step < 800; ++step)
          bench.step(0.02f * static_cast<float>(factors[self]), 1, squared(rank));
        replicas[self] = bench.value();
      });
  return mean_of(replicas);
}

TEST(PushSum, lets_all_ranks_gradients_count_alike) {
  EXPECT_NEAR(trained_mean({1, 1, 1, 1}), 3.5, 1e-3);
  // Negative control: rates that undo the weights.
  EXPECT_GT(std::abs(trained_mean(push_sum_weights(kUneven)) - 3.5), 0.1);
}

TEST(PushSum, interrupted_and_resumed_equals_uninterrupted) {
  expect_exact_resume(uneven({"train.steps=26", "optimizer.name=adamw"}), 2, 4);
}

TEST(PushSum, refuses_links_that_do_not_join_all_ranks) {
  const auto complaint = [](const std::string& links, int ranks) -> std::string {
    try {
      static_cast<void>(train_once(
          "images", {"sync.name=gossip", "sync.gossip.graph=directed", "sync.gossip.links=" + links}, ranks));
    } catch (const Error& error) {
      EXPECT_EQ(error.fault(), Fault::config) << error.what();
      return error.what();
    }
    return "trained";
  };
  EXPECT_EQ(complaint("[0,1, 1,2, 2,0]", 3), "trained");
  EXPECT_NE(complaint("[0,1, 1,0, 2,0]", 3).find("from rank 0 to rank 2"), std::string::npos);
  EXPECT_NE(complaint("[0,1, 1,0, 0,2]", 3).find("from rank 2 to rank 0"), std::string::npos);
  EXPECT_NE(complaint("[0,1, 1,2, 2,0]", 2).find("1 to 2 is not a valid link"), std::string::npos);
  EXPECT_NE(complaint("[0,1, 1,0, 0,1]", 2).find("twice"), std::string::npos);
  EXPECT_NE(complaint("[]", 2).find("one or more pairs"), std::string::npos);
}

/// Whether rank 0 ends its third step before rank 2 begins it.
bool ends_before_rank_two(const Overrides& overrides, std::chrono::milliseconds patience) {
  std::promise<void> ended;
  const std::shared_future<void> end = ended.get_future().share();
  bool before = false;
  on_benches(4, overrides, squared, [&](RuleBench& bench, int rank) {
    bench.step(0, 0);
    bench.step(0, 0);
    if (rank == 2) before = end.wait_for(patience) == std::future_status::ready;
    bench.step(0, 0);
    if (rank == 0) ended.set_value();
  });
  return before;
}

TEST(Gossip, waits_for_neighbours_alone) {
  EXPECT_TRUE(ends_before_rank_two(gossip("ring"), std::chrono::seconds(kHung_s)));
  EXPECT_FALSE(
      ends_before_rank_two({"sync.name=local_sgd", "sync.period=1"}, std::chrono::milliseconds(100)));
}

}  // namespace
}  // namespace lockstep::trainer::gossip_test
