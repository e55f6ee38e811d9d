// Momentum whose matrices are made orthogonal: Jordan et al., "Muon: An optimizer for hidden layers in neural
// networks", 2024. Weights of hidden layers follow it; embeddings, the output layer, biases and norms follow
// AdamW or SGD.
#include "trainer/optim/flat_optimizer.h"
#include "trainer/optim/rows.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kSettings[] = {
    {"momentum", SettingType::real, "0.95", "share of the last update kept", "[0,1)"},
    {"nesterov", SettingType::boolean, "true", "look ahead by one momentum step"},
    {"weight_decay", SettingType::real, "0.01",
     "decay of weights (of biases and norms by optimizer.decays alone), beside the gradient", "[0,inf)"},
    {"iterations", SettingType::integer, "5", "of Newton and Schulz toward an orthogonal matrix", "[1,100]"},
    {"reach", SettingType::text, "adamw",
     "how far a step goes; adamw: as far as AdamW's, so its rates fit; spectral: features change by as much "
     "whatever the width",
     "adamw|spectral"},
    {"others", SettingType::text, "adamw", "what embeddings, the output layer, biases and norms follow",
     "adamw|sgd"},
    {"beta1", SettingType::real, "0.9", "others: adamw: decay of the first moment", "[0,1)"},
    {"beta2", SettingType::real, "0.95", "others: adamw: decay of the second moment", "[0,1)"},
    {"epsilon", SettingType::real, "1e-8", "others: adamw: added to the root of the second moment",
     "(0,inf)"},
};

class Muon final : public FlatOptimizer {
 public:
  Muon(const Options& options, const SlotLayout& layout, Device device)
      : FlatOptimizer(layout, device, memories_of(options)),
        rule_{.momentum = static_cast<float>(options.real("momentum")),
              .decay = static_cast<float>(options.real("weight_decay")),
              .nesterov = options.boolean("nesterov"),
              .iterations = static_cast<int>(options.integer("iterations")),
              .spectral = options.text("reach") == "spectral"} {
    if (options.text("others") == "sgd") {
      rule_.others =
          SgdRule{.momentum = rule_.momentum, .decoupled_decay = rule_.decay, .nesterov = rule_.nesterov};
    } else {
      rule_.others = AdamRule{.beta1 = options.real("beta1"),
                              .beta2 = options.real("beta2"),
                              .epsilon = static_cast<float>(options.real("epsilon")),
                              .decoupled_decay = rule_.decay};
    }
  }

  comm::Momentum momentum() const noexcept override { return {}; }

 private:
  static std::vector<std::string> memories_of(const Options& options) {
    if (options.text("others") == "sgd") return {"momentum"};
    return {"first", "second"};
  }
  void update(Updater& updater, const UpdateArrays& arrays, const StepScalars* scalars,
              Stream& stream) override {
    updater.muon(arrays, rule_, scalars, stream);
  }

  MuonRule rule_;
};

std::unique_ptr<Optimizer> make(const Options& options, const SlotLayout& layout, Device device) {
  return std::make_unique<Muon>(options, layout, device);
}

}  // namespace

const OptimizerRegistry::Row kMuon{"muon",    "momentum made orthogonal for hidden layers, AdamW beside it",
                                   kSettings, make,
                                   nullptr,   {.state_kind = "muon"}};

}  // namespace lockstep::trainer
