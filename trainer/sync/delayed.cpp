// The rules whose step t applies the gradients of step t - d, so that the all-reduce overlaps with the steps
// in between. Both are a DelayedGradients, and differ only in how late the losses arrive.
//
// `delayed` is Li et al., "Pipe-SGD", NeurIPS 2018.
//
// `bounded_staleness` lets a rank run d steps ahead of the slowest: Ho et al., "More Effective Distributed ML
// via a Stale Synchronous Parallel Parameter Server", NeurIPS 2013. The paper's server needs a dedicated rank
// or remote atomics, and is not reproducible. Here the all-reduce is both clock and server, because it
// completes when the slowest rank reaches its step.
#include "trainer/sync/delayed_gradients.h"
#include "trainer/sync/rows.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kSynchronousStart{"warmup_steps", SettingType::integer, "100",
                                    "number of fully synchronous steps at the start of a run", "[0,inf)"};
constexpr Setting kPredict{"predict", SettingType::text, "auto",
                           "compute gradients at the weights that the updates in flight will probably "
                           "produce; auto: on, unless the resumed run has not predicted",
                           "auto|on|off"};

constexpr Setting kDelayedSettings[] = {
    {"steps", SettingType::integer, "1",
     "delay in steps between computing a gradient and applying it; 0: same as bulk", "[0,16]"},
    kSynchronousStart,
    kPredict};

constexpr Setting kBoundedStalenessSettings[] = {
    {"bound", SettingType::integer, "2",
     "staleness bound: steps that a rank may run ahead of the slowest, and by which gradients are delayed; "
     "0: same as bulk",
     "[0,16]"},
    kSynchronousStart,
    kPredict};

SyncTraits traits_of_delay(const Options& settings, std::int64_t delay, std::int64_t lead) {
  if (delay == 0) return {};
  const bool predicts = settings.text("predict") != "off";
  return {.delay = delay,
          .lead = lead,
          .warmup_steps = settings.integer("warmup_steps"),
          .predicts = predicts,
          .arrays = delay + (predicts ? WeightPrediction::arrays(delay) : 0),
          .capturable = false,
          .transfers = {{.hidden_steps = 1}}};  // a longer delay adds no bandwidth
}

SyncTraits describe_delayed(const SyncRequest& request) {
  return traits_of_delay(request.settings, request.settings.integer("steps"), 0);
}

SyncTraits describe_bounded_staleness(const SyncRequest& request) {
  const std::int64_t bound = request.settings.integer("bound");
  return traits_of_delay(request.settings, bound, bound);
}

}  // namespace

const SyncRegistry::Row kDelayed{"delayed",
                                 "apply gradients from an earlier step, so that their all-reduce overlaps "
                                 "with the next step's computation",
                                 kDelayedSettings,
                                 make_rule<DelayedGradients>,
                                 nullptr,
                                 {.describe = describe_delayed, .is_periodic = false}};

const SyncRegistry::Row kBoundedStaleness{"bounded_staleness",
                                          "stale synchronous parallel (SSP): ranks may run a bounded number "
                                          "of steps ahead of the slowest, using stale gradients",
                                          kBoundedStalenessSettings,
                                          make_rule<DelayedGradients>,
                                          nullptr,
                                          {.describe = describe_bounded_staleness, .is_periodic = false}};

}  // namespace lockstep::trainer
