// Entries of the registries of models and losses, each defined in its own file.
#pragma once

#include "models/zoo/model.h"

namespace lockstep::models {

extern const Registry<Model>::Row kMlpModelRow;
extern const Registry<Model>::Row kLenetModelRow;
extern const Registry<Model>::Row kCnnModelRow;
extern const Registry<Model>::Row kResnetModelRow;
extern const Registry<Model>::Row kVgg16ModelRow;
extern const Registry<Model>::Row kUnetModelRow;
extern const Registry<Model>::Row kDetectorModelRow;
extern const Registry<Model>::Row kGpt2ModelRow;
extern const Registry<Model>::Row kLayersModelRow;

extern const Registry<LossChoice>::Row kSoftmaxCrossEntropyLossRow;
extern const Registry<LossChoice>::Row kBinaryCrossEntropyLossRow;
extern const Registry<LossChoice>::Row kMseLossRow;
extern const Registry<LossChoice>::Row kSmoothL1LossRow;
extern const Registry<LossChoice>::Row kDetectionLossRow;

}  // namespace lockstep::models
