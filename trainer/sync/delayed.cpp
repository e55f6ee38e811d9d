// Delayed gradients: each step applies the gradients of `steps` steps earlier, whose all-reduce overlaps with
// the steps in between: x(t+1) = x(t) - lr * g(t - steps). Li et al., "Pipe-SGD", NeurIPS 2018. The loss is
// still all-reduced in every step, so all ranks see a stop request or a NaN at once.
#include "core/vector/vector.h"
#include "trainer/sync/delayed_gradients.h"
#include "trainer/sync/rows.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kDelayedSettings[] = {
    {"steps", SettingType::integer, "1",
     "delay in steps between computing a gradient and applying it; 0: same as bulk", "[0,16]"},
    {"warmup_steps", SettingType::integer, "100", "number of fully synchronous steps at the start of a run",
     "[0,inf)"},
};

class Delayed final : public DelayedGradients {
 public:
  Delayed(const Options& options, const SyncContext& site)
      : DelayedGradients(site, options.integer("steps"), options.integer("warmup_steps")) {}

 private:
  void send_losses() override {
    site().agreement.sum(site().exchange.stream());
    site().agreement.confirm(site().exchange.stream());
    losses_summed_ = site().exchange.stream().record();
  }
  void receive_losses(bool /*applies*/) override { await(losses_summed_); }
  void copy_usage(FlatSpan to) override { vector::cast(site().agreement.usage(), to, site().step.compute); }

  Event losses_summed_;
};

SyncTraits describe_delayed(const SyncRequest& request) {
  const std::int64_t steps = request.settings.integer("steps");
  if (steps == 0) return {};
  // A longer delay adds no bandwidth, so it hides only one step.
  return {.delay = steps,
          .warmup_steps = request.settings.integer("warmup_steps"),
          .capturable = false,
          .transfers = {{.hidden_steps = 1}}};
}

}  // namespace

const SyncRegistry::Row kDelayed{"delayed",
                                 "apply gradients from an earlier step, so that their all-reduce overlaps "
                                 "with the next step's computation",
                                 kDelayedSettings,
                                 make_rule<Delayed>,
                                 nullptr,
                                 {.describe = describe_delayed, .is_periodic = false}};

}  // namespace lockstep::trainer
