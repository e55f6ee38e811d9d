// Momentum whose matrices are made orthogonal: Jordan et al., "Muon: An optimizer for hidden layers in neural
// networks", 2024. Weights of hidden layers follow it; embeddings, the output layer, biases and norms follow
// AdamW or SGD.
#include "trainer/optim/flat_optimizer.h"
#include "trainer/optim/rows.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kMuonSettings[] = {
    {"momentum", SettingType::real, "0.95", "momentum factor", "[0,1)"},
    {"nesterov", SettingType::boolean, "true", "use Nesterov momentum"},
    {"weight_decay", SettingType::real, "0.01",
     "decoupled weight decay; biases and norm layers are exempt unless listed in optimizer.decays",
     "[0,inf)"},
    {"iterations", SettingType::integer, "5", "number of Newton-Schulz orthogonalisation iterations",
     "[1,100]"},
    {"reach", SettingType::text, "adamw",
     "update scaling; adamw: match AdamW's update size, so that its learning rates carry over; spectral: "
     "make the change in features independent of the layer width",
     "adamw|spectral"},
    {"others", SettingType::text, "adamw",
     "optimizer for embeddings, the output layer, biases and norm layers", "adamw|sgd"},
    {"beta1", SettingType::real, "0.9", "decay rate of the first moment estimate, with others=adamw",
     "[0,1)"},
    {"beta2", SettingType::real, "0.95", "decay rate of the second moment estimate, with others=adamw",
     "[0,1)"},
    {"epsilon", SettingType::real, "1e-8",
     "term added to the denominator for numerical stability, with others=adamw", "(0,inf)"},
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

}  // namespace

const OptimizerRegistry::Row kMuon{
    "muon",        "orthogonalised momentum for hidden layers, AdamW for the other parameters",
    kMuonSettings, OptimizerRegistry::construct<Muon>,
    nullptr,       {.state_kind = "muon", .scope = UpdateScope::matrix}};

}  // namespace lockstep::trainer
