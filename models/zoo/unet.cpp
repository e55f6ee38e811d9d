// U-Net (Ronneberger et al., 2015): field to field. With classes it labels every pixel; without, it predicts
// fields, at a multiple of the input's resolution when the targets are larger. Then the input is first
// enlarged bilinearly and, when it has the target's channels, the network predicts only the difference (VDSR,
// Kim et al., 2016), starting at none: an untrained network is bilinear interpolation.
// Any grid fits: pooling rounds an odd size down, and output padding restores it on the way up.
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <string>
#include <vector>

#include "core/error.h"
#include "models/zoo/blocks.h"
#include "models/zoo/rows.h"

namespace lockstep::models {
namespace {

constexpr Setting kUnetSettings[] = {
    {"channels", SettingType::integer, "32", "number of channels at full resolution; doubles at each level",
     "[1,inf)"},
    {"levels", SettingType::integer, "3", "number of downsampling levels; each halves the resolution",
     "[1,16]"},
    {"batch_norm", SettingType::boolean, "true", "batch norm after each 3x3 convolution"},
    {"residual", SettingType::boolean, "true",
     "regression only: predict the residual from the (upsampled) input, if it has as many channels as the "
     "target"},
    kSynchronisedNorm,
};

class UNet final : public Model {
 public:
  explicit UNet(const Options& options)
      : channels_(options.integer("channels")),
        levels_(static_cast<int>(options.integer("levels"))),
        with_norm_(options.boolean("batch_norm")),
        residual_(options.boolean("residual")),
        norm_{.synchronised = options.boolean("synchronised_norm")} {}

  void build(GraphBuilder& builder, const Task& task) const override {
    const Space space = space_of(task, "unet");
    const PerAxis grid = last_axes(task.target.extents(), space.axes, 1);
    const std::int64_t scale = enlargement(task, space, grid);
    const bool fields = task.classes == 0;
    int start = builder.input(space.input, task.input_dtype);
    if (scale > 1) start = builder.apply(Resize{scale}, {start}, "resize");
    const std::int64_t outputs = fields ? task.target.count() / product_of(grid) : task.classes;
    const bool difference = fields && !task.multi_label && residual_ && space.input[0] == outputs;

    const int features = body(builder, space, start);
    const Init init = difference ? Init::constant(0) : uniform_fan_in(channels_);
    const int head = builder.conv2d(features, "head", space.conv(outputs, 1), init);
    builder.predict(difference ? builder.apply(Add{}, {head, start}, "sum") : head);
  }

 private:
  /// Target rows per input row, for targets on `grid`. Throws when the shapes do not fit a U-Net of this
  /// depth.
  [[nodiscard]] std::int64_t enlargement(const Task& task, const Space& space, const PerAxis& grid) const {
    const auto mismatch = [&](const char* hint) {
      return Error(Fault::config,
                   fmt::format("model 'unet' with {} levels cannot map {} to targets {}", levels_,
                               task.input.text(), task.target.text()),
                   hint);
    };
    if (task.target.rank() < std::ssize(grid) ||
        (task.classes > 0 && task.target.count() != product_of(grid))) {
      throw mismatch(
          "use regression targets [C, H, W] or class masks [H, W]; for one label per image use resnet");
    }
    PerAxis enlarged = space.extents(space.input);
    const std::int64_t scale = space.axes == 2 ? grid[0] / enlarged[0] : 1;
    for (std::int64_t& extent : enlarged) extent *= scale;
    if (enlarged != grid) {
      throw mismatch(space.axes == 2
                         ? "make the target height and width the same integer multiple of the input's; if "
                           "the targets are stored as [H, W, C], set data.layout to channels_last"
                         : "give signals and volumes targets on the same grid as the input");
    }
    if (std::ranges::max(grid) >> levels_ == 0)
      throw mismatch("the longest axis of the targets must be at least 2^levels: lower model.unet.levels");
    return scale;
  }

  int body(GraphBuilder& builder, const Space& space, int x) const {
    std::vector<int> skips;
    std::int64_t width = channels_;
    for (int level = 0; level < levels_; ++level, width *= 2) {
      x = convolutions(builder, space, x, fmt::format("down{}", level), width);
      skips.push_back(x);
      x = builder.apply(space.halving(builder.shape(x)), {x}, fmt::format("down{}.pool", level));
    }
    x = convolutions(builder, space, x, "bottom", width);
    for (int level = levels_ - 1; level >= 0; --level) {
      width /= 2;
      const std::string name = fmt::format("up{}", level);
      const int skip = skips[static_cast<std::size_t>(level)];
      const ConvTranspose2d enlarge = back_to(space, builder.shape(skip));
      const Init init = uniform_fan_in(width * product_of(enlarge.kernel));
      x = builder.conv_transpose2d(x, name + ".enlarge", enlarge, init, init);
      x = builder.apply(Concat{}, {skip, x}, name + ".concat");
      x = convolutions(builder, space, x, name, width);
    }
    return x;
  }

  /// Restores the shape that a batch had before it was halved.
  static ConvTranspose2d back_to(const Space& space, const Shape& batch) {
    const PerAxis window = space.halving(batch).kernel;
    PerAxis rest = space.extents(batch);
    for (std::size_t i = 0; i < rest.size(); ++i) rest[i] %= window[i];
    return {.out_channels = batch[1], .kernel = window, .stride = window, .output_padding = rest};
  }

  int convolutions(GraphBuilder& builder, const Space& space, int x, const std::string& stage,
                   std::int64_t width) const {
    for (int i = 1; i <= 2; ++i) {
      const auto name = [&](const char* part) { return fmt::format("{}.{}{}", stage, part, i); };
      const Conv2d conv = space.conv(width, 3);
      x = with_norm_
              ? conv_norm(builder, x,
                          {.conv = name("conv"), .norm = name("bn"), .spec = conv, .batch_norm = norm_})
              : builder.conv2d(x, name("conv"), conv, he_fan_out(width, conv.kernel));
      x = relu(builder, x, name("relu"));
    }
    return x;
  }

  std::int64_t channels_;
  int levels_;
  bool with_norm_, residual_;
  BatchNorm norm_;
};

}  // namespace

const Registry<Model>::Row kUnetModelRow{"unet",
                                         "U-Net for per-pixel regression, super-resolution and segmentation",
                                         kUnetSettings, Registry<Model>::construct<UNet>};

}  // namespace lockstep::models
