// The few pieces that several models are made of, and the initial values they share.
#pragma once

#include <string>
#include <string_view>

#include "core/config/options.h"
#include "models/graph/graph.h"
#include "models/ops/spatial.h"
#include "models/zoo/model.h"

namespace lockstep::models {

/// Rows that every model with batch norm declares.
inline constexpr Setting kSynchronisedNorm{"synchronised_norm", SettingType::boolean, "false",
                                           "compute batch norm statistics across all ranks (SyncBatchNorm)"};

/// The samples as a convolutional model sees them.
struct Space {
  Shape input;  ///< [C, 1, L], [C, H, W] or [C, D, H, W]
  std::size_t axes = 2;

  /// `value` for every axis.
  [[nodiscard]] PerAxis each(std::int64_t value) const { return last_axes({}, axes, value); }
  /// The extents of a batch along these axes.
  [[nodiscard]] PerAxis extents(const Shape& batch) const { return last_axes(batch.extents(), axes, 1); }
  /// A convolution with equal axes, padded by half its kernel.
  [[nodiscard]] Conv2d conv(std::int64_t channels, std::int64_t kernel, std::int64_t stride = 1) const {
    return {.out_channels = channels,
            .kernel = each(kernel),
            .stride = each(stride),
            .padding = each(kernel / 2)};
  }
  /// Max pooling that halves a batch. Axes of size 1 are left alone while another can still be halved.
  [[nodiscard]] MaxPool halving(const Shape& batch) const;
};
/// Throws Fault::config unless the samples are floats with a channel axis and 1 to 3 spatial axes.
[[nodiscard]] Space space_of(const Task& task, std::string_view model);

/// Throws Fault::config unless samples are images [C, H, W] of floats.
void expect_images(const Task& task, std::string_view model);
/// The width of a last linear layer: classes, labels or regression targets. Throws Fault::config for masks
/// and fields.
[[nodiscard]] std::int64_t outputs_per_sample(const Task& task, std::string_view model);

/// N(0, 2 / (out * kernel elements)): He et al. 2015, fan-out, as torchvision initialises.
[[nodiscard]] Init he_fan_out(std::int64_t out_channels, const PerAxis& kernel);
/// U(-1/sqrt(fan_in), 1/sqrt(fan_in)): PyTorch's default for linear and convolution weights and biases.
[[nodiscard]] Init uniform_fan_in(std::int64_t fan_in);

/// A bias-free convolution and its batch norm.
struct ConvNorm {
  std::string conv, norm;  ///< node names
  Conv2d spec;             ///< its `bias` is not used
  BatchNorm batch_norm = {};
  float gamma = 1;  ///< initial weight of the norm
};
int conv_norm(GraphBuilder& builder, int x, const ConvNorm& block);

int relu(GraphBuilder& builder, int x, const std::string& name);
/// `x` itself when the rate is 0.
int dropout(GraphBuilder& builder, int x, double rate, const std::string& name);
/// `x` itself when it has one axis besides the samples.
int flatten(GraphBuilder& builder, int x);
/// A linear layer with PyTorch's default initialisation.
int linear(GraphBuilder& builder, int x, const std::string& name, std::int64_t features);

}  // namespace lockstep::models
