// Adam with decoupled weight decay: Loshchilov & Hutter, "Decoupled Weight Decay Regularization", ICLR 2019;
// without decay it is Adam (Kingma & Ba, 2015).
#include "trainer/optim/flat_optimizer.h"
#include "trainer/optim/rows.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kAdamwSettings[] = {
    {"beta1", SettingType::real, "0.9",
     "decay rate of the first moment estimate (running average of the gradient)", "[0,1)"},
    {"beta2", SettingType::real, "0.999",
     "decay rate of the second moment estimate (running average of the squared gradient)", "[0,1)"},
    {"epsilon", SettingType::real, "1e-8", "term added to the denominator for numerical stability",
     "(0,inf)"},
    {"weight_decay", SettingType::real, "0.01",
     "weight decay; biases and norm layers are exempt unless listed in optimizer.decays", "[0,inf)"},
    {"decoupled", SettingType::boolean, "true",
     "true: decoupled weight decay (AdamW); false: L2 penalty added to the gradient (Adam)"},
};

class AdamW final : public FlatOptimizer {
 public:
  AdamW(const Options& options, const SlotLayout& layout, Device device)
      : FlatOptimizer(layout, device, {"first", "second"}) {
    const auto decay = static_cast<float>(options.real("weight_decay"));
    const bool decoupled = options.boolean("decoupled");
    rule_ = {.beta1 = options.real("beta1"),
             .beta2 = options.real("beta2"),
             .epsilon = static_cast<float>(options.real("epsilon")),
             .decoupled_decay = decoupled ? decay : 0.0f,
             .coupled_decay = decoupled ? 0.0f : decay};
  }

  comm::Momentum momentum() const noexcept override {
    return {
        .kind = comm::MomentumKind::average, .share = static_cast<float>(rule_.beta1), .second_moment = true};
  }
  void take_momentum(std::int64_t after, bool refreshed) override {
    rule_.given_after = after;
    rule_.refreshed = refreshed;
  }

 private:
  void update(Updater& updater, const UpdateArrays& arrays, const StepScalars* scalars,
              Stream& stream) override {
    updater.adam(arrays, rule_, scalars, stream);
  }

  AdamRule rule_;
};

}  // namespace

const OptimizerRegistry::Row kAdamW{"adamw",        "Adam with decoupled weight decay",
                                    kAdamwSettings, OptimizerRegistry::construct<AdamW>,
                                    nullptr,        {.state_kind = "adam", .scope = UpdateScope::element}};

}  // namespace lockstep::trainer
