// Stochastic gradient descent with (Nesterov) momentum as PyTorch defines it: m = mu m + d, w -= rate m, no
// dampening.
#include "trainer/optim/flat_optimizer.h"
#include "trainer/optim/rows.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kSgdSettings[] = {
    {"momentum", SettingType::real, "0.9", "momentum factor", "[0,1)"},
    {"nesterov", SettingType::boolean, "false", "use Nesterov momentum"},
    {"weight_decay", SettingType::real, "0",
     "weight decay; biases and norm layers are exempt unless listed in optimizer.decays", "[0,inf)"},
    {"decoupled", SettingType::boolean, "false",
     "true: decoupled weight decay (learning rate * weight_decay * w); false: L2 penalty added to the "
     "gradient"},
};

class Sgd final : public FlatOptimizer {
 public:
  Sgd(const Options& options, const SlotLayout& layout, Device device)
      : FlatOptimizer(layout, device, {"momentum"}) {
    const auto decay = static_cast<float>(options.real("weight_decay"));
    const bool decoupled = options.boolean("decoupled");
    rule_ = {.momentum = static_cast<float>(options.real("momentum")),
             .coupled_decay = decoupled ? 0.0f : decay,
             .decoupled_decay = decoupled ? decay : 0.0f,
             .nesterov = options.boolean("nesterov")};
  }

  comm::Momentum momentum() const noexcept override {
    return {.kind = comm::MomentumKind::heavy_ball, .share = rule_.momentum, .nesterov = rule_.nesterov};
  }
  void take_momentum(std::int64_t /*after*/, bool /*refreshed*/) override { rule_.decay_only = true; }

 private:
  void update(Updater& updater, const UpdateArrays& arrays, const StepScalars* scalars,
              Stream& stream) override {
    updater.sgd(arrays, rule_, scalars, stream);
  }

  SgdRule rule_;
};

}  // namespace

const OptimizerRegistry::Row kSgd{
    "sgd",        "stochastic gradient descent with optional (Nesterov) momentum",
    kSgdSettings, OptimizerRegistry::construct<Sgd>,
    nullptr,      {.state_kind = "sgd", .restarts_from = "lars", .scope = UpdateScope::element}};

}  // namespace lockstep::trainer
