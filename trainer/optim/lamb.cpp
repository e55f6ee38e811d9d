// Layer-wise adaptive moments: You et al., "Large Batch Optimization for Deep Learning: Training BERT in 76
// Minutes", ICLR 2020. r = m' / (sqrt(v') + eps) + decay w;  w -= rate (|w| / |r|) r, with ratio 1 for slots
// that do not decay and when a norm is 0.
#include "trainer/optim/flat_optimizer.h"
#include "trainer/optim/rows.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kLambSettings[] = {
    {"beta1", SettingType::real, "0.9",
     "decay rate of the first moment estimate (running average of the gradient)", "[0,1)"},
    {"beta2", SettingType::real, "0.999",
     "decay rate of the second moment estimate (running average of the squared gradient)", "[0,1)"},
    {"epsilon", SettingType::real, "1e-6", "term added to the denominator for numerical stability",
     "(0,inf)"},
    {"weight_decay", SettingType::real, "0.01",
     "weight decay; biases and norm layers are exempt unless listed in optimizer.decays", "[0,inf)"},
};

class Lamb final : public FlatOptimizer {
 public:
  Lamb(const Options& options, const SlotLayout& layout, Device device)
      : FlatOptimizer(layout, device, {"first", "second"}),
        rule_{.beta1 = options.real("beta1"),
              .beta2 = options.real("beta2"),
              .epsilon = static_cast<float>(options.real("epsilon")),
              .decoupled_decay = static_cast<float>(options.real("weight_decay"))} {}

  comm::Momentum momentum() const noexcept override { return {.second_moment = true}; }

 private:
  void update(Updater& updater, const UpdateArrays& arrays, const StepScalars* scalars,
              Stream& stream) override {
    updater.lamb(arrays, rule_, scalars, stream);
  }

  AdamRule rule_;
};

}  // namespace

const OptimizerRegistry::Row kLamb{"lamb",        "Adam with layer-wise trust ratios, for large batches",
                                   kLambSettings, OptimizerRegistry::construct<Lamb>,
                                   nullptr,       {.state_kind = "adam", .scope = UpdateScope::norms}};

}  // namespace lockstep::trainer
