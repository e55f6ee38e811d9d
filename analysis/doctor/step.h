// Detects wrong results: every rank compares one training step of a small model with the reference backend.
#pragma once

#include <vector>

#include "analysis/doctor/check.h"
#include "models/pass.h"

namespace lockstep::doctor {

/// The change of all weights in one SGD step, in canonical order. `convolves` adds a convolution and batch
/// norm to the model.
[[nodiscard]] std::vector<float> trial_update(const std::string& backend,
                                              const models::BackendOptions& options, bool convolves);
/// In the Euclidean norm.
[[nodiscard]] double update_error(const std::vector<float>& update, const std::vector<float>& reference);

[[nodiscard]] Finding assess_step(const std::vector<Answer<double>>& errors, const Places& places,
                                  double tolerance);

[[nodiscard]] Finding check_step(Job& job);

}  // namespace lockstep::doctor
