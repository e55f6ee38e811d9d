// A single-stage box detector after Racah et al., "ExtremeWeather" (2017): an encoder of strided
// convolutions, a head that predicts one box per cell, and a decoder with the encoder's weights that
// reconstructs the input. Optional residual convolutions and a top-down path (Lin et al., 2017) give a fine
// grid a wide view. Any input size fits: a stage rounds the size up, and output padding restores it on the
// way back.
#include <spdlog/fmt/fmt.h>

#include <cmath>
#include <string>
#include <vector>

#include "core/error.h"
#include "models/ops/box_cells.h"
#include "models/zoo/blocks.h"
#include "models/zoo/rows.h"

namespace lockstep::models {
namespace {

constexpr Setting kDetectorSettings[] = {
    {"preset", SettingType::text, "small",
     "source of the settings that are left at their defaults; small: channels [32, 48, 64], 3x3 kernels, 1 "
     "block per stage, top_down 1, batch norm and ReLU; racah: the published network of Racah et al., with "
     "channels [128, 256, 512, 768, 1024, 1280], 5x5 kernels and leaky ReLU",
     "small|racah"},
    {"channels", SettingType::integers, "[]", "number of channels of each stage; empty: from the preset",
     "[1,inf)"},
    {"strides", SettingType::integers, "[]", "stride of each stage, or one for all; empty: 2", "[1,64]"},
    {"kernel", SettingType::integer, "0", "odd kernel size of the strided convolutions; 0: from the preset",
     "[0,63]"},
    {"blocks", SettingType::integers, "[]",
     "number of residual 3x3 convolutions in each stage, or one number for all; empty: from the preset",
     "[0,1000]"},
    {"top_down", SettingType::integer, "-1",
     "number of stages that are upsampled again and added to the encoder's features, which makes the grid of "
     "boxes finer; -1: from the preset",
     "[-1,inf)"},
    {"norm", SettingType::text, "auto",
     "where batch norm is used: after all convolutions, only before the head, or nowhere; auto: from the "
     "preset",
     "auto|all|head|none"},
    {"anchor", SettingType::real, "0",
     "side in pixels of the box that an untrained cell predicts; 0: four cells, or one cell for preset racah",
     "[0,inf)"},
    kSynchronisedNorm,
};

/// Untrained cells see an object with probability 0.02, so the many empty ones do not dominate the first
/// steps (Lin et al., "Focal Loss", 2017).
constexpr float kInitialObjectLogit = -4;
constexpr float kHeadDeviation = 0.01F;

struct DetectorShape {
  std::vector<std::int64_t> channels, strides, blocks;
  std::int64_t kernel, head_kernel, top_down;
  std::string norm;
  float slope;  ///< of the leaky ReLU; 0: ReLU
  float anchor_cells;
};

DetectorShape detector_preset(const std::string& name) {
  if (name == "racah") return {{128, 256, 512, 768, 1024, 1280}, {2}, {0}, 5, 3, 0, "head", 0.1F, 1};
  return {{32, 48, 64}, {2}, {1}, 3, 1, 1, "all", 0, 4};
}

DetectorShape detector_shape(const Options& options) {
  DetectorShape shape = detector_preset(options.text("preset"));
  if (!options.integers("channels").empty()) shape.channels = options.integers("channels");
  const std::size_t stages = shape.channels.size();
  for (const auto& [key, values] : {std::pair{"strides", &shape.strides}, {"blocks", &shape.blocks}}) {
    if (!options.integers(key).empty()) *values = options.integers(key);
    if (values->size() == 1) values->resize(stages, std::int64_t{values->front()});
    if (values->size() != stages)
      throw Error(Fault::config,
                  fmt::format("{} has {} values for {} stages", options.where(key), values->size(), stages),
                  "give one value per entry of channels, or one for all");
  }
  if (options.integer("kernel") > 0) shape.kernel = options.integer("kernel");
  if (shape.kernel % 2 == 0)
    throw Error(Fault::config, options.where("kernel") + " must be odd", "use 3 or 5, for example");
  const std::int64_t top_down = options.integer("top_down"), most = std::ssize(shape.channels) - 1;
  if (top_down > most)
    throw Error(
        Fault::config,
        fmt::format("{} is {}, but there are only {} stages", options.where("top_down"), top_down, stages),
        fmt::format("set it to at most {}", most));
  shape.top_down = top_down >= 0 ? top_down : std::min(shape.top_down, most);
  if (options.text("norm") != "auto") shape.norm = options.text("norm");
  return shape;
}

std::string stage_name(std::size_t stage) { return fmt::format("stage{}", stage + 1); }

/// The transpose of a convolution with an odd kernel and half padding, whose input had the shape `batch`.
ConvTranspose2d transpose_to(const Shape& batch, std::int64_t kernel, std::int64_t stride) {
  return {.out_channels = batch[1],
          .kernel = {kernel, kernel},
          .stride = {stride, stride},
          .padding = {kernel / 2, kernel / 2},
          .output_padding = {(batch[2] - 1) % stride, (batch[3] - 1) % stride},
          .bias = false};
}

class Detector final : public Model {
 public:
  explicit Detector(const Options& options)
      : shape_(detector_shape(options)),
        anchor_(static_cast<float>(options.real("anchor"))),
        norm_{.synchronised = options.boolean("synchronised_norm")} {}

  [[nodiscard]] bool predicts_boxes() const override { return true; }

  void build(GraphBuilder& builder, const Task& task) const override {
    expect_images(task, "detector");
    int x = builder.input(task.input, task.input_dtype);
    std::vector<int> features;
    for (std::size_t stage = 0; stage < shape_.channels.size(); ++stage)
      x = features.emplace_back(encode(builder, x, stage));
    const std::size_t level = features.size() - 1 - static_cast<std::size_t>(shape_.top_down);
    for (std::size_t stage = features.size() - 1; stage > level; --stage)
      x = merge(builder, x, features[stage - 1], stage);
    if (shape_.norm == "head") x = builder.batch_norm(x, "norm", norm_);
    x = builder.conv2d(x, "head", Space{}.conv(boxes::kFirstClass + task.classes, shape_.head_kernel),
                       Init::normal(kHeadDeviation));
    float stride = 1;
    for (std::size_t stage = 0; stage <= level; ++stage) stride *= static_cast<float>(shape_.strides[stage]);
    const BoxGrid grid{stride, anchor_ > 0 ? anchor_ : shape_.anchor_cells * stride, kInitialObjectLogit};
    builder.predict(builder.apply(BoxDecode{grid}, {x}, "boxes"));
  }

  /// Mirrors the strided convolutions. It has no parameters of its own.
  int reconstruct(GraphBuilder& builder) const override {
    int x = builder.node(last_activation(shape_.channels.size() - 1)).output;
    for (std::size_t stage = shape_.channels.size(); stage-- > 0;) {
      const std::string tied = stage_name(stage) + ".conv", name = "decoder." + stage_name(stage);
      const Shape before = builder.shape(builder.node(tied).inputs.front());
      x = builder.tied_conv_transpose2d(x, name, transpose_to(before, shape_.kernel, shape_.strides[stage]),
                                        tied);
      if (stage > 0) x = activate(builder, x, name);
    }
    return x;
  }

 private:
  static std::string block_name(std::size_t stage, std::int64_t block) {
    return fmt::format("{}.block{}", stage_name(stage), block);
  }
  [[nodiscard]] std::string last_activation(std::size_t stage) const {
    return (shape_.blocks[stage] > 0 ? block_name(stage, shape_.blocks[stage]) : stage_name(stage)) + ".relu";
  }

  int activate(GraphBuilder& builder, int x, const std::string& name) const {
    return shape_.slope > 0 ? builder.apply(LeakyRelu{shape_.slope}, {x}, name + ".relu")
                            : relu(builder, x, name + ".relu");
  }
  int normalise(GraphBuilder& builder, int x, const std::string& name) const {
    return shape_.norm == "all" ? builder.batch_norm(x, name + ".bn", norm_) : x;
  }
  /// N(0, 2 / fan-in), which keeps the variance of the activations without batch norm (He et al., 2015).
  int convolve(GraphBuilder& builder, int x, const std::string& name, Conv2d spec) const {
    spec.bias = shape_.norm != "all";
    const auto fan_in = static_cast<float>(builder.shape(x)[1] * product_of(spec.kernel));
    return normalise(builder, builder.conv2d(x, name + ".conv", spec, Init::normal(std::sqrt(2 / fan_in))),
                     name);
  }
  int add_and_activate(GraphBuilder& builder, int x, int skip, const std::string& name) const {
    return activate(builder, builder.apply(Add{}, {x, skip}, name + ".add"), name);
  }
  int residual(GraphBuilder& builder, int x, const std::string& name) const {
    return add_and_activate(builder, convolve(builder, x, name, Space{}.conv(builder.shape(x)[1], 3)), x,
                            name);
  }

  int encode(GraphBuilder& builder, int x, std::size_t stage) const {
    const std::string name = stage_name(stage);
    const Conv2d conv = Space{}.conv(shape_.channels[stage], shape_.kernel, shape_.strides[stage]);
    x = activate(builder, convolve(builder, x, name, conv), name);
    for (std::int64_t block = 1; block <= shape_.blocks[stage]; ++block)
      x = residual(builder, x, block_name(stage, block));
    return x;
  }

  /// Undoes the stride of `stage` and adds the features of the stage before it.
  int merge(GraphBuilder& builder, int x, int skip, std::size_t stage) const {
    const std::string name = fmt::format("up{}", stage);
    const std::int64_t stride = shape_.strides[stage], kernel = stride / 2 * 2 + 1;
    x = builder.conv_transpose2d(x, name + ".conv", transpose_to(builder.shape(skip), kernel, stride),
                                 uniform_fan_in(builder.shape(x)[1]));
    x = add_and_activate(builder, normalise(builder, x, name), skip, name);
    return residual(builder, x, name + ".block");
  }

  DetectorShape shape_;
  float anchor_;
  BatchNorm norm_;
};

}  // namespace

const Registry<Model>::Row kDetectorModelRow{
    "detector", "single-stage box detector, from small to the 66.5 M parameters of Racah et al.",
    kDetectorSettings, Registry<Model>::construct<Detector>};

}  // namespace lockstep::models
