// Residual networks (He et al., 2016). Depths 20, 32, 44, 56, 110 are the paper's CIFAR networks (16-32-64
// channels; names as in the common PyTorch file for them); 18, 34, 50, 101, 152 are the ImageNet networks as
// torchvision has them (the stride of a bottleneck in its 3x3 convolution, "v1.5"; torchvision's names).
#include <spdlog/fmt/fmt.h>

#include <string>
#include <vector>

#include "core/error.h"
#include "models/zoo/blocks.h"
#include "models/zoo/rows.h"

namespace lockstep::models {
namespace {

constexpr Setting kResnetSettings[] = {
    {"depth", SettingType::integer, "20",
     "number of layers: 20, 32, 44, 56, 110 (CIFAR) or 18, 34, 50, 101, 152 (ImageNet)"},
    {"shortcut", SettingType::text, "auto",
     "shortcut type where the shape changes; A: zero padding, B: 1x1 convolution, auto: A for CIFAR depths "
     "and B for ImageNet depths",
     "auto|A|B"},
    {"stem", SettingType::text, "7x7",
     "first convolution (ImageNet depths only): 7x7 with pooling, or 3x3 for small images", "7x7|3x3"},
    {"zero_last_gamma", SettingType::boolean, "false",
     "zero-initialise the last batch norm weight of each block, so that it starts as the identity "
     "(zero_init_residual; Goyal et al., 2017)"},
    kSynchronisedNorm,
};

/// What a depth means.
struct Plan {
  bool cifar = false;
  bool bottleneck = false;
  std::vector<int> blocks;  ///< per stage
};

Plan plan_of(const Options& options) {
  switch (const auto depth = options.integer("depth")) {
    case 20:
    case 32:
    case 44:
    case 56:
    case 110:
      return {.cifar = true, .blocks = std::vector<int>(3, static_cast<int>(depth - 2) / 6)};
    case 18:
      return {.blocks = {2, 2, 2, 2}};
    case 34:
      return {.blocks = {3, 4, 6, 3}};
    case 50:
      return {.bottleneck = true, .blocks = {3, 4, 6, 3}};
    case 101:
      return {.bottleneck = true, .blocks = {3, 4, 23, 3}};
    case 152:
      return {.bottleneck = true, .blocks = {3, 8, 36, 3}};
    default:
      throw Error(Fault::config,
                  fmt::format("{} is {}, which is not a supported depth", options.where("depth"), depth),
                  "use 20, 32, 44, 56 or 110 for small images, 18, 34, 50, 101 or 152 for large ones");
  }
}

class ResNet final : public Model {
 public:
  explicit ResNet(const Options& options)
      : depth_(options.integer("depth")),
        plan_(plan_of(options)),
        small_stem_(plan_.cifar || options.text("stem") == "3x3"),
        last_gamma_(options.boolean("zero_last_gamma") ? 0.f : 1.f),
        norm_{.synchronised = options.boolean("synchronised_norm")} {
    const std::string shortcut = options.text("shortcut");
    pads_ = shortcut == "auto" ? plan_.cifar : shortcut == "A";
  }

  void build(GraphBuilder& builder, const Task& task) const override {
    const Space space = space_of(task, "resnet");
    const std::int64_t outputs = outputs_per_sample(task, "resnet");
    int x = stem(builder, space, builder.input(space.input, task.input_dtype));
    std::int64_t width = plan_.cifar ? 16 : 64;
    for (std::size_t stage = 0; stage < plan_.blocks.size(); ++stage, width *= 2) {
      for (int i = 0; i < plan_.blocks[stage]; ++i) {
        const std::int64_t stride = stage > 0 && i == 0 ? 2 : 1;
        x = block(builder, space, x, fmt::format("layer{}.{}", stage + 1, i), width, stride);
      }
    }
    x = builder.apply(GlobalAveragePool{}, {x}, "avgpool");
    builder.predict(linear(builder, x, plan_.cifar ? "linear" : "fc", outputs));
  }

  /// Variants in transformers and timm that have the same tensors but compute something else.
  [[nodiscard]] std::vector<ForeignFact> foreign_facts() const override {
    const std::string name = fmt::format("resnet{}", depth_);
    return {{"hidden_act", {"relu"}},
            {"downsample_in_first_stage", {"false"}},
            {"downsample_in_bottleneck", {"false"}},
            {"architecture", {name, "tv_" + name, "ssl_" + name, "swsl_" + name, "gluon_" + name + "_v1b"}}};
  }

 private:
  [[nodiscard]] ConvNorm conv(const std::string& conv, const std::string& norm, const Conv2d& spec) const {
    return {.conv = conv, .norm = norm, .spec = spec, .batch_norm = norm_};
  }

  [[nodiscard]] int stem(GraphBuilder& builder, const Space& space, int x) const {
    const std::int64_t channels = plan_.cifar ? 16 : 64;
    const bool small = small_stem_;
    x = conv_norm(builder, x, conv("conv1", "bn1", space.conv(channels, small ? 3 : 7, small ? 1 : 2)));
    x = relu(builder, x, "relu");
    if (small) return x;
    return builder.apply(MaxPool{.kernel = space.each(3), .stride = space.each(2), .padding = space.each(1)},
                         {x}, "maxpool");
  }

  /// Two 3x3 convolutions, or 1x1, 3x3, 1x1 to four times the width; plus the shortcut.
  int block(GraphBuilder& builder, const Space& space, int x, const std::string& name, std::int64_t width,
            std::int64_t stride) const {
    std::vector<ConvNorm> path;
    const auto add = [&](std::int64_t channels, std::int64_t kernel, std::int64_t step) {
      const auto number = path.size() + 1;
      path.push_back(conv(fmt::format("{}.conv{}", name, number), fmt::format("{}.bn{}", name, number),
                          space.conv(channels, kernel, step)));
    };
    if (plan_.bottleneck) {
      add(width, 1, 1);
      add(width, 3, stride);
      add(4 * width, 1, 1);
    } else {
      add(width, 3, stride);
      add(width, 3, 1);
    }
    path.back().gamma = last_gamma_;
    int y = x;
    for (std::size_t i = 0; i < path.size(); ++i) {
      y = conv_norm(builder, y, path[i]);
      if (i + 1 < path.size()) y = relu(builder, y, fmt::format("{}.relu{}", name, i + 1));
    }
    const int around = shortcut(builder, space, x, name, path.back().spec.out_channels, stride);
    return relu(builder, builder.apply(Add{}, {y, around}, name + ".add"), name + ".relu");
  }

  int shortcut(GraphBuilder& builder, const Space& space, int x, const std::string& block,
               std::int64_t channels, std::int64_t stride) const {
    if (stride == 1 && builder.shape(x)[1] == channels) return x;
    if (pads_)
      return builder.apply(ShortcutA{.out_channels = channels, .stride = stride}, {x}, block + ".shortcut");
    const std::string name = block + (plan_.cifar ? ".shortcut" : ".downsample");
    return conv_norm(builder, x, conv(name + ".0", name + ".1", space.conv(channels, 1, stride)));
  }

  std::int64_t depth_;
  Plan plan_;
  bool small_stem_;
  bool pads_ = false;
  float last_gamma_;
  BatchNorm norm_;
};

}  // namespace

const Registry<Model>::Row kResnetModelRow{
    "resnet", "residual networks for CIFAR (20 ... 110) and ImageNet (18 ... 152)", kResnetSettings,
    Registry<Model>::construct<ResNet>};

}  // namespace lockstep::models
