// The loss of box detectors as a config names it, with the terms that use unlabelled frames.
#include "models/zoo/rows.h"

namespace lockstep::models {
namespace {

constexpr Setting kDetectionSettings[] = {
    {"form", SettingType::text, "giou",
     "giou: generalised IoU loss in the cells near the centre of a box, whose objectness learns the IoU; "
     "racah: the published loss of Racah et al., smooth L1 in the one cell that holds the centre",
     "giou|racah"},
    {"radius", SettingType::real, "1.5",
     "form giou: a box is predicted by the cells inside it that are nearer to its centre than this, in cells",
     "[0,1000]"},
    {"box_weight", SettingType::real, "5",
     "form giou: weight of the IoU loss, relative to the objectness and class losses", "(0,inf)"},
    {"reconstruction", SettingType::real, "0",
     "weight of the mean squared error of reconstructing all frames, labelled or not; 0: no decoder",
     "[0,inf)"},
    {"pseudo_weight", SettingType::real, "0",
     "weight of the loss on unlabelled frames, whose pseudo-labels come from the EMA weights (mean teacher); "
     "needs train.ema; 0: off",
     "[0,inf)"},
    {"pseudo_threshold", SettingType::real, "0.5", "lowest score of a detection that becomes a pseudo-label",
     "(0,1)"},
    {"pseudo_start", SettingType::integer, "300", "number of steps before pseudo-labels are used", "[0,inf)"},
};

class DetectionLossChoice final : public LossChoice {
 public:
  explicit DetectionLossChoice(Options options) : options_(std::move(options)) {}

  [[nodiscard]] OpSpec spec() const override {
    if (options_.text("form") == "racah") return BoxLoss{.background_weight = 0.5F};
    return BoxLoss{.giou = true, .radius = number("radius"), .box_weight = number("box_weight")};
  }
  [[nodiscard]] AuxiliaryLosses auxiliary() const override {
    return {.reconstruction = number("reconstruction"), .pseudo_labels = number("pseudo_weight")};
  }

 private:
  [[nodiscard]] float number(std::string_view key) const { return static_cast<float>(options_.real(key)); }

  Options options_;
};

}  // namespace

const Registry<LossChoice>::Row kDetectionLossRow{
    "detection", "box, objectness and class losses of a detector, with reconstruction and pseudo-labels",
    kDetectionSettings, Registry<LossChoice>::construct<DetectionLossChoice>};

}  // namespace lockstep::models
