#include "trainer/setup/balancing.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <vector>

namespace lockstep::trainer {
namespace {

std::vector<Error> balancing_conflicts(const Config& config, const WorkloadTraits& workload) {
  std::vector<Error> conflicts;
  const auto exclude = [&](bool conflict, const std::string& setting, const char* why) {
    if (conflict)
      conflicts.emplace_back(Fault::config,
                             fmt::format("batch.balance cannot be used with {}: {}", setting, why),
                             "remove " + setting + ", or set batch.balance to false");
  };
  const Options train = config.section("train");
  exclude(train.boolean("reproducible"), "train.reproducible",
          "the order of summation would depend on measured times");
  exclude(train.text("gradients") == "bf16", "train.gradients=bf16",
          "gradient accumulation needs f32 (compress.name=bf16 sends as few bytes)");
  exclude(!workload.synchronised_norm.empty(), workload.synchronised_norm,
          "synchronised batch norm needs the same number of microbatches on every rank");
  exclude(!workload.rank_dependent_order.empty(), workload.rank_dependent_order,
          "a rank cannot take over samples that only another rank reads");
  return conflicts;
}

std::string microbatch_note(std::int64_t size) {
  return fmt::format(
      "using a microbatch size of {}, which is also the batch size of any batch norm; "
      "set batch.microbatch to choose another",
      size);
}

}  // namespace

std::int64_t balanced_microbatch(std::int64_t global, int ranks) {
  // Eight resolve speed differences of 12 %. Fewer than four samples make poor batch-norm statistics.
  constexpr std::int64_t kPerRank = 8, kFewestSamples = 4;
  const std::int64_t half = std::max<std::int64_t>(global / ranks / 2, 1);
  const std::int64_t wanted = std::max(global / ranks / kPerRank, std::min(kFewestSamples, half));
  const auto misfit = [&](std::int64_t size) {
    const std::int64_t penalty = global / size % ranks == 0 ? 1 : 2;
    return static_cast<double>(penalty * std::max(size, wanted)) /
           static_cast<double>(std::min(size, wanted));
  };
  std::int64_t best = 1;
  for (std::int64_t divisor = 1; divisor <= global / divisor; ++divisor) {
    if (global % divisor != 0) continue;
    for (const std::int64_t size : {divisor, global / divisor})
      if (size <= half && misfit(size) <= misfit(best)) best = size;
  }
  return best;
}

std::optional<BatchSize> uneven_batch_size(const Config& config, int ranks, RunPlan& plan) {
  const Options batch = config.section("batch");
  const std::int64_t global = batch.integer("global");
  if ((!batch.boolean("balance") && !plan.sync.traits.asynchronous) || batch.integer("microbatch") > 0 ||
      batch.integer("per_rank") > 0 || global < ranks || global % ranks == 0)
    return std::nullopt;
  const BatchSize size{global, balanced_microbatch(global, ranks)};
  plan.notes.push_back(fmt::format("{} training ranks cannot split {} samples equally: {}", ranks, global,
                                   microbatch_note(size.microbatch)));
  return size;
}

void plan_balancing(const Config& config, const WorkloadTraits& workload, std::optional<int> ranks,
                    RunPlan& plan) {
  const Options batch = config.section("batch");
  if (!batch.boolean("balance") || ranks == 1) return;
  if (plan.sync.traits.asynchronous) {
    plan.notes.emplace_back("batch.balance is off: asynchronous groups already take data at their own pace");
    return;
  }
  const std::vector<Error> conflicts = balancing_conflicts(config, workload);
  plan.conflicts.insert(plan.conflicts.end(), conflicts.begin(), conflicts.end());
  BatchSize& size = plan.batch;
  if (!conflicts.empty() || !ranks || size.global == 0) return;
  if (size.global == *ranks) {
    plan.notes.emplace_back("batch.balance is off: each rank has only one sample per step");
    return;
  }
  plan.balanced = true;
  if (batch.integer("microbatch") > 0 && size.global / size.microbatch > *ranks) return;
  const std::int64_t smaller = balanced_microbatch(size.global, *ranks);
  if (smaller >= size.microbatch) return;
  plan.notes.push_back("batch.balance needs several microbatches per rank: " + microbatch_note(smaller));
  size.microbatch = smaller;
}

std::string balancing_advice(const Config& config, const WorkloadTraits& workload, const SyncTraits& rule) {
  if (rule.asynchronous || !balancing_conflicts(config, workload).empty()) return {};
  return config.section("batch").boolean("balance") ? "a smaller batch.microbatch allows finer load balancing"
                                                    : "set batch.balance=true to give it fewer samples";
}

}  // namespace lockstep::trainer
