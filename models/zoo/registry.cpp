// The tables of models and losses.
#include "models/zoo/rows.h"

namespace lockstep::models {

const Registry<Model>& models() {
  static const Registry<Model>::Row rows[] = {kMlpModelRow,      kLenetModelRow, kCnnModelRow,
                                              kResnetModelRow,   kVgg16ModelRow, kUnetModelRow,
                                              kDetectorModelRow, kGpt2ModelRow,  kLayersModelRow};
  static const Registry<Model> table("model", rows);
  return table;
}

const Registry<LossChoice>& losses() {
  static const Registry<LossChoice>::Row rows[] = {kSoftmaxCrossEntropyLossRow, kBinaryCrossEntropyLossRow,
                                                   kMseLossRow, kSmoothL1LossRow, kDetectionLossRow};
  static const Registry<LossChoice> table("loss", rows);
  return table;
}

}  // namespace lockstep::models
