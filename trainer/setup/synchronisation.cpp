#include "trainer/setup/synchronisation.h"

#include <algorithm>
#include <string>

#include "trainer/sync/registry.h"

namespace lockstep::trainer {

SyncOptions sync_options(const Config& config, int ranks, bool resumed) {
  SyncOptions sync{.name = config.part_name("sync"), .settings = config.part("sync")};
  const Options common = config.section("sync").used_if(
      synchronisers().row(sync.name).traits.is_periodic,
      "sync.name '" + sync.name + "' communicates in every step; a rule such as local_sgd has a period");
  sync.period = period_of(sync.name, common.integer("period"));
  const SlotLayout no_slots;
  const auto optimizer =
      optimizers().create(config.part_name("optimizer"), config.part("optimizer"), no_slots, Device{});
  optimizer->allocate_state({});
  sync.optimizer_momentum = optimizer->momentum();
  sync.deadline_s = config.section("run").real("deadline_s");
  sync.traits = synchronisers().row(sync.name).traits.describe(
      {sync.settings, ranks, sync.period, static_cast<int>(optimizer->state_buffers().size()), resumed});
  return sync;
}

void fit_buckets(StepOptions& options, const SlotLayout& trainable) {
  comm::ExchangeOptions& exchange = options.exchange;
  const std::int64_t wanted =
      std::min<std::int64_t>(options.sync.traits.fragments, std::ssize(trainable.slots()));
  while (std::ssize(comm::split_into_buckets(trainable, exchange.bucket_bytes, exchange.first_bucket_bytes)) <
         wanted) {
    exchange.bucket_bytes = (exchange.bucket_bytes + 1) / 2;
    exchange.first_bucket_bytes = std::min(exchange.first_bucket_bytes, exchange.bucket_bytes);
  }
}

std::string warmup_text(const SyncOptions& sync, std::int64_t steps) {
  const std::int64_t warmup = sync.traits.warmup_steps;
  if (warmup < steps) return "";
  return sync.settings.where("warmup_steps") + " is " + std::to_string(warmup) + ", but training has only " +
         std::to_string(steps) + " steps: the whole run is synchronous, as with sync.name 'bulk'";
}

std::string period_text(const SyncOptions& sync, std::int64_t steps) {
  const std::int64_t period = sync.interval();
  if (period <= steps || sync.traits.asynchronous) return "";
  return "sync.period synchronises replicas every " + std::to_string(period) +
         " steps, but training has only " + std::to_string(steps) +
         ": no parameters are exchanged until training ends";
}

}  // namespace lockstep::trainer
