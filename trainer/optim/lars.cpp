// Layer-wise adaptive rate scaling: You, Gitman & Ginsburg, "Large Batch Training of Convolutional Networks",
// 2017. Per slot trust = eta |w| / (|g| + decay |w|), 1 for slots that do not decay and when a norm is 0; m =
// mu m + rate trust (g + decay w); w -= m, so the rate lies inside the momentum as in the paper (and in
// MLPerf's "torch LARS").
#include "trainer/optim/flat_optimizer.h"
#include "trainer/optim/rows.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kLarsSettings[] = {
    {"momentum", SettingType::real, "0.9", "momentum factor", "[0,1)"},
    {"weight_decay", SettingType::real, "5e-5",
     "weight decay; biases and norm layers are exempt unless listed in optimizer.decays", "[0,inf)"},
    {"trust", SettingType::real, "0.001",
     "trust coefficient (eta): target ratio of update norm to weight norm", "(0,inf)"},
    {"epsilon", SettingType::real, "1e-9", "term added to the denominator of the trust ratio", "[0,inf)"},
};

class Lars final : public FlatOptimizer {
 public:
  Lars(const Options& options, const SlotLayout& layout, Device device)
      : FlatOptimizer(layout, device, {"momentum"}),
        rule_{.momentum = static_cast<float>(options.real("momentum")),
              .decay = static_cast<float>(options.real("weight_decay")),
              .trust = options.real("trust"),
              .epsilon = options.real("epsilon")} {}

  comm::Momentum momentum() const noexcept override { return {}; }

 private:
  void update(Updater& updater, const UpdateArrays& arrays, const StepScalars* scalars,
              Stream& stream) override {
    updater.lars(arrays, rule_, scalars, stream);
  }

  LarsRule rule_;
};

}  // namespace

const OptimizerRegistry::Row kLars{
    "lars",        "SGD with momentum and layer-wise trust ratios, for large batches",
    kLarsSettings, OptimizerRegistry::construct<Lars>,
    nullptr,       {.state_kind = "lars", .restarts_from = "sgd", .scope = UpdateScope::norms}};

}  // namespace lockstep::trainer
