#include "trainer/sync/registry.h"

#include "trainer/sync/rows.h"

namespace lockstep::trainer {

const SyncRegistry& synchronisers() {
  static const SyncRegistry::Row kRows[] = {kBulk,  kLocalSgd, kDelayed, kSlowMo, kGossip,
                                            kEasgd, kAdasum,   kDiloco,  kHybrid, kBoundedStaleness};
  static const SyncRegistry kTable("sync", kRows);
  return kTable;
}

std::int64_t period_of(std::string_view name, std::int64_t asked) {
  return asked > 0 ? asked : synchronisers().row(name).traits.period;
}

std::unique_ptr<Synchroniser> make_synchroniser(const StepOptions& options, const StepContext& step,
                                                comm::BucketExchange& exchange, StepReduction& agreement,
                                                ModelUpdate& model) {
  const SyncOptions& sync = options.sync;
  const SyncContext site{
      .step = step, .exchange = exchange, .agreement = agreement, .model = model, .options = options};
  if (sync.traits.bulk()) return kBulk.make({}, site);
  return synchronisers().create(sync.name, sync.traits.adapted.value_or(sync.settings), site);
}

}  // namespace lockstep::trainer
