// The losses as a config names them.
#include <algorithm>
#include <cmath>
#include <utility>

#include "core/error.h"
#include "models/zoo/rows.h"

namespace lockstep::models {
namespace {

constexpr Setting kCrossEntropySettings[] = {
    {"label_smoothing", SettingType::real, "0",
     "label smoothing: fraction of the target probability spread over all classes (training only)", "[0,1)"},
    {"ignore_index", SettingType::integer, "-100", "target value that is excluded from the loss"},
    {"class_weights", SettingType::reals, "[]",
     "weight of each class, like PyTorch's weight: the loss is divided by the sum of the targets' weights "
     "over "
     "the global batch; empty: all are 1",
     "[0,inf)"},
};
constexpr Setting kSmoothL1Settings[] = {
    {"beta", SettingType::real, "1",
     "absolute error at which the loss changes from quadratic (L2) to linear (L1)", "(0,inf)"},
};

/// A spec made once.
class Fixed final : public LossChoice {
 public:
  explicit Fixed(OpSpec spec) : spec_(std::move(spec)) {}
  [[nodiscard]] OpSpec spec() const override { return spec_; }

 private:
  OpSpec spec_;
};

std::vector<float> checked_class_weights(const Options& options) {
  std::vector<float> weights;
  for (const double weight : options.reals("class_weights")) weights.push_back(static_cast<float>(weight));
  if (weights.empty()) return weights;
  const auto [least, most] = std::ranges::minmax(weights);
  if (most == 0 || !std::isfinite(most))
    throw Error(Fault::config, options.where("class_weights") + " must be finite and not all 0",
                "give one weight per class, such as [1, 20]");
  // Smoothing leaves such labels a loss, and a microbatch of nothing else has no mean.
  if (least == 0 && options.real("label_smoothing") > 0)
    throw Error(Fault::config,
                options.where("class_weights") + " contains 0, which label_smoothing does not support",
                "use a small positive weight, or exclude the class with data.ignore_label");
  return weights;
}

}  // namespace

std::span<const Setting> softmax_cross_entropy_settings() noexcept { return kCrossEntropySettings; }
std::unique_ptr<LossChoice> make_softmax_cross_entropy(const Options& options) {
  return std::make_unique<Fixed>(
      SoftmaxCrossEntropy{.label_smoothing = static_cast<float>(options.real("label_smoothing")),
                          .ignore_index = options.integer("ignore_index"),
                          .class_weights = checked_class_weights(options)});
}

std::unique_ptr<LossChoice> make_binary_cross_entropy(const Options&) {
  return std::make_unique<Fixed>(BinaryCrossEntropy{});
}

std::unique_ptr<LossChoice> make_mse(const Options&) { return std::make_unique<Fixed>(MeanSquaredError{}); }

std::span<const Setting> smooth_l1_settings() noexcept { return kSmoothL1Settings; }
std::unique_ptr<LossChoice> make_smooth_l1(const Options& options) {
  return std::make_unique<Fixed>(SmoothL1{.beta = static_cast<float>(options.real("beta"))});
}

}  // namespace lockstep::models
