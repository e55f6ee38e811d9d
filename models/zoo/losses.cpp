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

const Registry<LossChoice>::Row kSoftmaxCrossEntropyLossRow{
    "softmax_cross_entropy",
    "cross-entropy for classification, language modelling and segmentation",
    kCrossEntropySettings,
    [](const Options& options) -> std::unique_ptr<LossChoice> {
      return std::make_unique<Fixed>(
          SoftmaxCrossEntropy{.label_smoothing = static_cast<float>(options.real("label_smoothing")),
                              .ignore_index = options.integer("ignore_index"),
                              .class_weights = checked_class_weights(options)});
    },
    nullptr,
    {.class_labels = true}};

const Registry<LossChoice>::Row kBinaryCrossEntropyLossRow{
    "binary_cross_entropy",
    "binary cross-entropy on logits, for multi-label classification and overlapping masks",
    {},
    [](const Options&) -> std::unique_ptr<LossChoice> {
      return std::make_unique<Fixed>(BinaryCrossEntropy{});
    },
    nullptr,
    {.multi_label = true}};

const Registry<LossChoice>::Row kMseLossRow{
    "mse", "mean squared error, for regression", {}, [](const Options&) -> std::unique_ptr<LossChoice> {
      return std::make_unique<Fixed>(MeanSquaredError{});
    }};

const Registry<LossChoice>::Row kSmoothL1LossRow{
    "smooth_l1", "smooth L1 (Huber-style) loss, for regression with outliers", kSmoothL1Settings,
    [](const Options& options) -> std::unique_ptr<LossChoice> {
      return std::make_unique<Fixed>(SmoothL1{.beta = static_cast<float>(options.real("beta"))});
    }};

}  // namespace lockstep::models
