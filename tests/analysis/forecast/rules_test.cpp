// Forecasts of the synchronisation rules, against the textbook cost of their messages.
#include <gtest/gtest.h>

#include <cmath>

#include "analysis/forecast/forecast.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/sync/registry.h"

namespace lockstep::forecast::forecast_rules_test {
namespace {

using namespace trainer;

/// Eight equal layers of 64 x 64 weights and 64 biases.
StepLoad load_with(const std::vector<std::string>& overrides) {
  return load_of(
      Config::parse("model: {name: mlp, mlp: {hidden: [64, 64, 64, 64, 64, 64, 64]}}\ndata: {files: []}\n"
                    "batch: {global: 64}\ntrain: {steps: 1}\nexchange: {overlap: false}\n",
                    "test.yaml", overrides, config_schema()),
      {Shape{1, 8, 8}, 64});
}

constexpr double kModelBytes = 4 * 8 * 65 * 64, kCompute_s = 0.01;

/// The whole model takes one second on its links, which have no latency.
Machine slow() {
  const comm::Line line{0, 1 / kModelBytes};
  return {.across = line, .inside = line, .compute_s = kCompute_s};
}

ForecastRow row_with(const std::vector<std::string>& overrides, int ranks, const Machine& machine = slow()) {
  return forecast(load_with(overrides), machine, ranks, {.names = {"ring"}}).front();
}

TEST(ForecastRules, every_rule_costs_on_a_slow_link_and_nothing_on_a_perfect_one) {
  const Machine perfect{.compute_s = kCompute_s};
  for (const auto& rule : synchronisers().rows())
    for (const char* compressor : {"none", "int8", "topk"})
      for (const int ranks : {2, 6, 14}) {
        const std::vector<std::string> settings{"sync.name=" + std::string(rule.name),
                                                std::string("compress.name=") + compressor};
        EXPECT_NEAR(row_with(settings, ranks, perfect).efficiency, 1, 1e-9) << rule.name;
        EXPECT_GT(row_with(settings, ranks).communication_s, 0) << rule.name << " " << compressor;
        EXPECT_DOUBLE_EQ(row_with(settings, 1).step_s, kCompute_s) << rule.name;
      }
}

TEST(ForecastRules, gossip_sends_the_model_to_each_peer_while_it_computes) {
  EXPECT_NEAR(row_with({"sync.name=gossip"}, 13).step_s, 1, 1e-3);
  EXPECT_NEAR(row_with({"sync.name=gossip", "sync.gossip.graph=ring"}, 13).step_s, 2, 1e-3);
  EXPECT_NEAR(row_with({"sync.name=gossip", "sync.gossip.graph=exponential"}, 13).step_s, 4, 1e-3);
  EXPECT_NEAR(row_with({"sync.name=gossip", "compress.name=bf16", "compress.min_elements=1"}, 13).step_s, 0.5,
              1e-2);
}

TEST(ForecastRules, adasum_sends_the_model_in_every_round) {
  EXPECT_NEAR(row_with({"sync.name=adasum", "sync.period=2"}, 8).exposed_s, 3.0 / 2, 1e-3);
}

/// Two groups of four, in which every rank owns one layer.
TEST(ForecastRules, hybrid_adds_its_shards_and_broadcasts_to_the_all_reduce_of_a_group) {
  const double ring_s = 2 * 3.0 / 4, shards_s = 2.0 / 8, broadcast_s = 2.0 / 4;
  const double exposed_s = row_with({"sync.name=hybrid"}, 8).exposed_s;
  EXPECT_GT(exposed_s, ring_s + shards_s + 2 * broadcast_s);
  EXPECT_LT(exposed_s, ring_s + shards_s + 4 * broadcast_s + 1e-2);
  EXPECT_NEAR(row_with({"sync.name=hybrid", "sync.period=1000"}, 8).exposed_s, ring_s, 1e-2);
  EXPECT_NEAR(row_with({"sync.name=hybrid", "sync.hybrid.groups=8"}, 8).exposed_s, 2 * 7.0 / 8, 1e-2);
  EXPECT_THROW(row_with({"sync.name=hybrid"}, 7), Error);
}

TEST(ForecastRules, asynchronous_groups_are_limited_by_the_links_of_their_servers) {
  const auto with = [](int groups, int servers) {
    return row_with(
        {"sync.name=hybrid", "sync.hybrid.asynchronous=true", "sync.hybrid.groups=" + std::to_string(groups),
         "sync.hybrid.servers=" + std::to_string(servers)},
        groups + servers);
  };
  EXPECT_NEAR(with(1, 1).step_s, kCompute_s + 2, 1e-3) << "push and pull";
  EXPECT_NEAR(with(11, 1).step_s, 11, 1e-3);
  EXPECT_NEAR(with(11, 2).step_s, 5.5, 1e-3);
  EXPECT_EQ(with(11, 2).batch, 11 * 64) << "servers do not train";
}

TEST(ForecastRules, groups_and_servers_share_the_links_of_the_fabric) {
  Machine narrow = slow();
  narrow.fabric = "fat_tree:leaf=2,oversubscription=8";  // an uplink has a quarter of a node's bandwidth
  EXPECT_NEAR(row_with({"sync.name=hybrid", "sync.period=10000"}, 8, narrow).exposed_s, 4 * 1.5, 0.05);
  EXPECT_NEAR(row_with({"sync.name=hybrid", "sync.hybrid.asynchronous=true", "sync.hybrid.groups=10",
                        "sync.hybrid.servers=2"},
                       12, narrow)
                  .step_s,
              4 * 10, 1e-2);
}

TEST(ForecastRules, uneven_chunks_of_int8_add_no_round) {
  const StepLoad load = load_with({"compress.name=int8", "model.mlp.hidden=[48,48,48]"});
  const Machine distant{.across = {1, 0}, .compute_s = kCompute_s};
  const double loss = 6, biases = 6, two_shot = 2;
  EXPECT_NEAR(forecast(load, distant, 4, {.names = {"ring"}}).front().exposed_s, loss + biases + 3 * two_shot,
              1e-6);
}

TEST(ForecastRules, looser_rules_wait_less_for_stragglers) {
  const Machine varying{.compute_s = 1, .jitter = 0.1};
  const auto late = [&](const std::vector<std::string>& overrides) {
    return (row_with(overrides, 64, varying).step_s - 1) / 0.1;
  };
  EXPECT_NEAR(late({}), expected_maximum(64), 1e-9);
  EXPECT_NEAR(late({"sync.name=hybrid", "sync.hybrid.groups=8"}), expected_maximum(64), 1e-9);
  EXPECT_NEAR(late({"sync.name=hybrid", "sync.hybrid.groups=8", "sync.hybrid.asynchronous=true"}),
              expected_maximum(8), 1e-9);
  EXPECT_NEAR(late({"sync.name=bounded_staleness", "sync.bounded_staleness.bound=3"}),
              expected_maximum(64) / 2, 1e-9);
}

TEST(ForecastRules, strong_scaling_needs_a_sample_for_every_rank) {
  Machine strong{.compute_s = 64, .scaling = Scaling::strong};
  EXPECT_DOUBLE_EQ(row_with({}, 64, strong).speedup, 64);
  EXPECT_DOUBLE_EQ(row_with({}, 63, strong).speedup, 32) << "one rank has two samples";
  EXPECT_DOUBLE_EQ(row_with({"batch.microbatch=16"}, 3, strong).speedup, 2);
  EXPECT_THROW(row_with({}, 65, strong), Error);
  EXPECT_EQ(batch_notes(load_with({}), {row_with({}, 63, strong), row_with({}, 64, strong)}).size(), 1U);
}

}  // namespace
}  // namespace lockstep::forecast::forecast_rules_test
