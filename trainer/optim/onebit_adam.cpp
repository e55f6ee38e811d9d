// 1-bit Adam (Tang et al., ICML 2021), the optimizing half; compressor `onebit_adam` is the other. While
// gradients are summed exactly it is Adam without bias correction; then the second moment stands still, and
// what comes as gradient is the first moment itself, compressed on its way: w -= rate * (m / (sqrt(v) + eps)
// + decay * w).
#include <cmath>
#include <limits>

#include "trainer/optim/flat_optimizer.h"
#include "trainer/optim/rows.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kOnebitAdamSettings[] = {
    {"beta1", SettingType::real, "0.9",
     "decay rate of the first moment estimate (running average of the gradient)", "[0,1)"},
    {"beta2", SettingType::real, "0.999",
     "decay rate of the second moment estimate (running average of the squared gradient)", "[0,1)"},
    {"epsilon", SettingType::real, "1e-8", "term added to the denominator for numerical stability",
     "(0,inf)"},
    {"weight_decay", SettingType::real, "0.01",
     "decoupled weight decay; biases and norm layers are exempt unless listed in optimizer.decays",
     "[0,inf)"},
    {"freeze_steps", SettingType::integer, "0",
     "uncompressed warm-up steps before the second moment is frozen; 0: 20 % of training", "[0,inf)"},
};

constexpr std::int64_t kNever = std::numeric_limits<std::int64_t>::max();

class OneBitAdam final : public FlatOptimizer {
 public:
  OneBitAdam(const Options& options, const SlotLayout& layout, Device device)
      : FlatOptimizer(layout, device, {"first", "second"}),
        rule_{.beta1 = options.real("beta1"),
              .beta2 = options.real("beta2"),
              .epsilon = static_cast<float>(options.real("epsilon")),
              .decoupled_decay = static_cast<float>(options.real("weight_decay")),
              .freeze_steps = kNever},
        exact_steps_(options.integer("freeze_steps")) {}

  comm::Momentum momentum() const noexcept override {
    return {.kind = comm::MomentumKind::frozen,
            .share = static_cast<float>(rule_.beta1),
            .second_moment = true,
            .exact_steps = exact_steps_ > 0 ? exact_steps_ : comm::kExactStart};
  }
  /// Without bias correction the second moment is as much too small as it has seen too few steps.
  void take_momentum(std::int64_t after, bool /*refreshed*/) override {
    rule_.freeze_steps = after;
    const double seen = 1 - std::pow(rule_.beta2, static_cast<double>(after));
    if (seen > 0) rule_.most_given = kMostGiven / static_cast<float>(std::sqrt(seen));
  }

 private:
  void update(Updater& updater, const UpdateArrays& arrays, const StepScalars* scalars,
              Stream& stream) override {
    updater.adam(arrays, rule_, scalars, stream);
  }

  AdamRule rule_;
  std::int64_t exact_steps_;
};

}  // namespace

const OptimizerRegistry::Row kOneBitAdam{"onebit_adam",
                                         "Adam with a frozen second moment; needs compress.name onebit_adam",
                                         kOnebitAdamSettings,
                                         OptimizerRegistry::construct<OneBitAdam>,
                                         nullptr,
                                         {.state_kind = "adam", .scope = UpdateScope::element}};

}  // namespace lockstep::trainer
