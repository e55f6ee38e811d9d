// Shared pieces of models.
#include "models/zoo/blocks.h"

#include <spdlog/fmt/fmt.h>

#include <cmath>

#include "core/error.h"

namespace lockstep::models {

namespace {

Error unfit_samples(const Task& task, std::string_view model, std::string_view expected) {
  return {Fault::config,
          fmt::format("model '{}' expects f32 {}, but the dataset has shape {} and dtype {}", model, expected,
                      task.input.text(), name_of(task.input_dtype)),
          task.input_dtype == Dtype::i32 ? "for tokens use model gpt2"
          : task.input.rank() > 1
              ? "for signals and volumes use model cnn, resnet, unet or layers; otherwise set data.shape"
              : "for flat samples use model mlp, or set data.shape, such as [1, 28, 28]; for signals set "
                "data.spatial_axes to 1"};
}

}  // namespace

MaxPool Space::halving(const Shape& batch) const {
  PerAxis window = extents(batch);
  for (std::int64_t& extent : window) extent = extent > 1 || pixels_of(batch) == 1 ? 2 : 1;
  return {.kernel = window, .stride = window};
}

Space space_of(const Task& task, std::string_view model) {
  const Shape& sample = task.input;
  if (sample.rank() < 2 || sample.rank() > 4 || task.input_dtype != Dtype::f32)
    throw unfit_samples(task, model, "images [C, H, W], signals [C, L] or volumes [C, D, H, W]");
  return {sample.rank() == 2 ? Shape{sample[0], 1, sample[1]} : sample, sample.extents().size() - 1};
}

void expect_images(const Task& task, std::string_view model) {
  if (task.input.rank() != 3 || task.input_dtype != Dtype::f32)
    throw unfit_samples(task, model, "images [C, H, W]");
}

std::int64_t outputs_per_sample(const Task& task, std::string_view model) {
  if (task.classes > 0 && task.target.count() == 1) return task.classes;
  if (task.classes == 0 && (task.target.rank() < 3 || task.target.count() == task.target[0]))
    return task.target.count();
  throw Error(
      Fault::config,
      fmt::format("model '{}' expects one class label per sample or a list of values, but the dataset "
                  "has targets of shape {}{}",
                  model, task.target.text(),
                  task.classes > 0 ? fmt::format(" with {} classes", task.classes) : ""),
      "for per-pixel targets (fields or masks) use model unet");
}

Init he_fan_out(std::int64_t out_channels, const PerAxis& kernel) {
  return Init::normal(std::sqrt(2.f / static_cast<float>(out_channels * product_of(kernel))));
}

Init uniform_fan_in(std::int64_t fan_in) {
  return Init::uniform(1.f / std::sqrt(static_cast<float>(fan_in)));
}

int conv_norm(GraphBuilder& builder, int x, const ConvNorm& block) {
  Conv2d spec = block.spec;
  spec.bias = false;
  x = builder.conv2d(x, block.conv, spec, he_fan_out(spec.out_channels, spec.kernel));
  return builder.batch_norm(x, block.norm, block.batch_norm, Init::constant(block.gamma));
}

int relu(GraphBuilder& builder, int x, const std::string& name) { return builder.apply(Relu{}, {x}, name); }

int dropout(GraphBuilder& builder, int x, double rate, const std::string& name) {
  return rate > 0 ? builder.apply(Dropout{static_cast<float>(rate)}, {x}, name) : x;
}

int flatten(GraphBuilder& builder, int x) {
  return builder.shape(x).rank() == 2 ? x : builder.apply(Flatten{}, {x}, "flatten");
}

int linear(GraphBuilder& builder, int x, const std::string& name, std::int64_t features) {
  const Shape in = builder.shape(x);
  const Init init = uniform_fan_in(in[in.rank() - 1]);
  return builder.linear(x, name, Linear{.out_features = features}, init, init);
}

}  // namespace lockstep::models
