// Replaces the sources that call cuDNN in a build without it. Convolutions and fused attention are rejected,
// because the fallback kernels would be many times slower without the user knowing why.
#include "core/error.h"
#include "models/ops/cuda/attention/attention_plan.h"
#include "models/ops/cuda/convolution/convolution_plan.h"
#include "models/ops/cuda/versions.h"
#include "models/versions.h"

namespace lockstep::models {

std::string cudnn_versions() { return "no"; }

std::shared_ptr<cuda::AttentionPlan> cuda::attention_plan(const AttentionPlanSpec& /*spec*/) {
  throw missing_cudnn();
}

cuda::ConvolutionPlanPtr cuda::cudnn_convolution(const ConvolutionRequest& /*request*/) {
  throw missing_cudnn();
}

std::string cuda::cudnn_version() { return "none"; }

}  // namespace lockstep::models
