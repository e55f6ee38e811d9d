// The mathematics of compression under relaxed rules, and which combinations are supported.
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <numeric>

#include "comm/compress/compression.h"
#include "core/random.h"
#include "tests/trainer/sync/rule_bench.h"
#include "tests/trainer/sync/rule_runs.h"
#include "trainer/setup/run_plan.h"

namespace lockstep::trainer::compressed_rules_test {

using Tensor = std::vector<float>;
using Replicas = std::vector<Tensor>;

constexpr auto kWeight = "fc1.weight";
constexpr std::size_t kElements = 72, kKept = 18;

Overrides joined(Overrides first, const Overrides& second) {
  first.insert(first.end(), second.begin(), second.end());
  return first;
}

Overrides sparse(const Overrides& more) {
  return joined({"compress={name: topk, min_elements: 16, exact_steps: 0, topk: {density: 0.25}}",
                 "sync.period=1", "batch.global=24"},
                more);
}

Replicas displaced(int ranks) {
  Replicas x(static_cast<std::size_t>(ranks), Tensor(kElements));
  for (std::size_t rank = 0; rank < x.size(); ++rank)
    for (std::size_t i = 0; i < kElements; ++i) x[rank][i] = RandomSource(3, "start", rank).normal(i);
  return x;
}

/// Replicas start at 0, are displaced once, and then take steps on the loss x^2 / 2.
Replicas after_steps(const Overrides& overrides, int ranks, int steps, float rate) {
  Replicas x = displaced(ranks);
  on_benches(
      ranks, overrides, [](int) { return 0.0f; },
      [&](RuleBench& bench, int rank) {
        for (int step = 0; step < 2; ++step) bench.step(0, 0);
        bench.store().write(kWeight, x[static_cast<std::size_t>(rank)]);
        for (int step = 0; step < steps; ++step) bench.step(rate, 1);
        x[static_cast<std::size_t>(rank)] = bench.store().read(kWeight);
      });
  return x;
}

double gap(const Replicas& a, const Replicas& b) {
  double squares = 0;
  for (std::size_t rank = 0; rank < a.size(); ++rank)
    for (std::size_t i = 0; i < kElements; ++i) squares += std::pow(a[rank][i] - b[rank][i], 2);
  return std::sqrt(squares);
}

/// CHOCO-SGD with top-k on 4 ranks. `phases` are the distances of the neighbours.
Replicas simulated_choco(const std::vector<std::vector<std::size_t>>& phases, float gamma, std::size_t steps,
                         float rate) {
  Replicas x = displaced(4);
  std::vector<Replicas> copies(phases.size(), Replicas(4, Tensor(kElements)));
  for (std::size_t step = 0; step < steps; ++step) {
    Replicas& h = copies[step % phases.size()];
    for (std::size_t rank = 0; rank < 4; ++rank) {
      std::vector<std::size_t> order(kElements);
      std::iota(order.begin(), order.end(), 0);
      std::ranges::sort(order, {}, [&](std::size_t i) { return -std::abs(x[rank][i] - h[rank][i]); });
      for (const std::size_t i : std::span(order).first(kKept)) h[rank][i] = x[rank][i];
    }
    const auto& distances = phases[step % phases.size()];
    const float weight = 1 / static_cast<float>(distances.size() + 1);
    for (std::size_t rank = 0; rank < 4; ++rank) {
      for (std::size_t i = 0; i < kElements; ++i) {
        x[rank][i] -= rate * x[rank][i];
        for (const std::size_t d : distances)
          x[rank][i] += gamma * weight * (h[(rank + 4 - d) % 4][i] - h[rank][i]);
      }
    }
  }
  return x;
}

TEST(CompressedRules, gossip_follows_the_formula_of_choco_sgd) {
  const Replicas ring = after_steps(
      sparse({"sync.name=gossip", "sync.gossip={graph: ring, consensus_rate: 0.4}"}), 4, 12, 0.05f);
  EXPECT_LT(gap(ring, simulated_choco({{1, 3}}, 0.4f, 12, 0.05f)), 1e-5);
  EXPECT_GT(gap(ring, simulated_choco({{1, 3}}, 0.3f, 12, 0.05f)), 0.1);
  const Replicas one_peer = after_steps(sparse({"sync.name=gossip"}), 4, 12, 0.05f);
  EXPECT_LT(gap(one_peer, simulated_choco({{1}, {2}}, 1.0f / 7, 12, 0.05f)), 1e-5);
}

TEST(CompressedRules, error_feedback_delays_a_displacement_but_loses_none_of_it) {
  for (const Overrides& rule : std::vector<Overrides>{
           {"sync.name=local_sgd"},
           {"sync.name=slowmo"},
           {"sync.name=easgd"},
           {"sync.name=hybrid", "sync.hybrid.groups=3"},
           {"sync.name=gossip", "sync.gossip={graph: directed, links: [0,1, 1,2, 2,0, 0,2]}"}}) {
    const auto error = [&](int steps, const char* setting) {
      return gap(after_steps(sparse(joined(rule, {setting})), 3, steps, 0),
                 after_steps(sparse(joined(rule, {"compress.name=none"})), 3, steps, 0));
    };
    EXPECT_GT(error(2, "compress.name=topk"), 0.1) << rule[0];
    EXPECT_LT(error(150, "compress.name=topk"), 1e-3) << rule[0];
    if (rule[0] != "sync.name=local_sgd") continue;
    EXPECT_GT(error(150, "compress.topk.feedback=false"), 0.1);
  }
}

TEST(CompressedRules, adasum_gives_all_ranks_the_same_bits_despite_random_rounding) {
  for (const int ranks : {3, 4, 6}) {
    const Replicas x = after_steps(sparse({"sync.name=adasum", "compress.name=qsgd"}), ranks, 3, 0.1f);
    EXPECT_EQ(x, Replicas(x.size(), x[0])) << ranks;
    const double error = gap(x, after_steps({"sync.name=adasum", "batch.global=24"}, ranks, 3, 0.1f));
    EXPECT_GT(error, 0.01);
    EXPECT_LT(error, 0.1 * gap(x, Replicas(x.size(), Tensor(kElements))));
  }
}

TEST(CompressedRules, optimizer_state_is_averaged_with_less_traffic_than_the_deltas) {
  const auto bytes = [](const char* momentum) {
    const ScratchDirectory scratch;
    write_tiny_images(scratch.path() + "/images.h5");
    const Overrides overrides = sparse({"sync.name=local_sgd", momentum, "optimizer.name=adamw",
                                        "train.steps=30", "model={name: mlp, mlp: {hidden: [64]}}"});
    return run_part(scratch.path(), scratch.path() + "/run", overrides, 0, false).end.wire_bytes;
  };
  const std::int64_t deltas = bytes("sync.local_sgd.momentum=keep"),
                     all = bytes("sync.local_sgd.momentum=average");
  EXPECT_GT(all, deltas);
  EXPECT_LE(all, deltas * 3 / 2);
}

/// At density 1 and without masking, DGC only moves the momentum from the optimizer to the compressor.
TEST(CompressedRules, delayed_momentum_is_applied_once) {
  const Overrides delayed{"sync.name=delayed", "sync.delayed={steps: 2, warmup_steps: 1, predict: off}",
                          "optimizer.sgd.weight_decay=0"};
  const Overrides dgc =
      joined(delayed, {"compress={name: dgc, min_elements: 16, dgc: {density: 1, mask: false}}"});
  EXPECT_LT(distance(delayed, dgc, 2), 1e-6);
  EXPECT_GT(distance(delayed, joined(dgc, {"compress.dgc.mask=true"}), 2), 1e-3);
}

/// The loss and the uncompressed tensors are finite, so only the compressor sees the NaN.
TEST(CompressedRules, delayed_nan_in_a_compressed_tensor_skips_the_update_on_all_ranks) {
  for (const std::string rule : {"delayed", "bounded_staleness"}) {
    const Overrides overrides = sparse({"sync.name=" + rule, "sync." + rule + ".warmup_steps=0"});
    on_benches(
        2, overrides, [](int) { return 1.0f; },
        [&](RuleBench& bench, int rank) {
          const auto residuals = [&] {
            bench.exchange().stream().synchronize();
            StateMap state;
            StateWriter writer(state);
            bench.exchange().compression().save(writer);
            return below(state, "residual/");
          };
          const auto initial = residuals();
          bench.step(0.1f, 1);
          const auto before = residuals();
          EXPECT_NE(before, initial);
          if (rank == 1) bench.store().write(kWeight, Tensor(kElements, std::nanf("")));
          for (std::int64_t step = 0; step <= bench.rule().delay(); ++step) bench.step(0.1f, 1);
          EXPECT_EQ(bench.agreement().scalars()->skip, kSkipNonfinite) << rule;
          EXPECT_EQ(residuals(), before) << rule;
        });
  }
}

/// Why the planner rejects a combination whatever the optimizer; empty if it does not.
std::string rejection(const std::string& rule, const std::string& compressor) {
  std::string reason;
  for (const std::string optimizer : {"sgd", "onebit_adam"}) {
    const Overrides overrides{"sync.name=" + rule, "compress.name=" + compressor,
                              "optimizer.name=" + optimizer};
    const std::vector<Error> conflicts =
        plan_run(tiny_config("", "images", overrides), {4, DeviceKind::cpu}).conflicts;
    if (conflicts.empty()) return "";
    if (reason.empty()) reason = conflicts.front().what();
  }
  return reason;
}

/// docs/reference/compression.md#with-relaxed-synchronisation states these exceptions.
TEST(CompressedRules, only_dgc_and_onebit_adam_under_local_update_rules_are_rejected) {
  for (const auto& rule : synchronisers().rows()) {
    const bool local = rule.name != "bulk" && rule.name != "delayed" && rule.name != "bounded_staleness";
    for (const auto& compressor : comm::compressors().rows()) {
      const std::string reason = rejection(std::string(rule.name), std::string(compressor.name));
      if (local && (compressor.name == "dgc" || compressor.name == "onebit_adam"))
        EXPECT_NE(reason.find("replaces the optimizer's momentum"), std::string::npos)
            << rule.name << ", " << compressor.name << ": " << reason;
      else
        EXPECT_EQ(reason, "") << rule.name << ", " << compressor.name;
    }
  }
}

}  // namespace lockstep::trainer::compressed_rules_test
