// One row per sample: an input tensor (image or any numbers) with a class label, a mask of classes, or a
// target of numbers.
#include <algorithm>
#include <cstring>
#include <optional>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/elements.h"
#include "data/loader/assemble.h"
#include "data/loader/augment.h"
#include "data/schema/check_labels.h"
#include "data/schema/scales.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

bool is_integer(Dtype dtype) {
  return dtype == Dtype::i64 || dtype == Dtype::i32 || dtype == Dtype::u16 || dtype == Dtype::u8;
}

AugmentOptions augment_options(const Options& settings, const AssemblerOptions& how) {
  const auto area = settings.reals("crop_scale");
  const auto ratio = settings.reals("crop_ratio");
  const std::string crop = settings.text("crop");
  if (area.size() != 2 || ratio.size() != 2 || !(area[0] > 0 && area[0] <= area[1] && area[1] <= 1) ||
      !(ratio[0] > 0 && ratio[0] <= ratio[1])) {
    throw Error(Fault::config,
                fmt::format("{} and {} must each be a valid range [min, max]", settings.where("crop_scale"),
                            settings.where("crop_ratio")),
                "use, for example, [0.08, 1] and [0.75, 1.3333]");
  }
  return {.crop = crop == "padded"    ? Crop::padded
                  : crop == "resized" ? Crop::resized
                                      : Crop::none,
          .padding = settings.integer("crop_padding"),
          .reflect = settings.text("crop_border") == "reflect",
          .least_area = area[0],
          .most_area = area[1],
          .least_ratio = ratio[0],
          .most_ratio = ratio[1],
          .flip = settings.boolean("flip"),
          .alternate = settings.text("flip_order") == "alternating",
          .cutout = settings.integer("cutout"),
          .random = how.train,
          .seed = how.seed};
}

class SamplesWithTargets final : public Assembler {
 public:
  SamplesWithTargets(const Dataset& dataset, const Options& settings, const AssemblerOptions& options)
      : dataset_(dataset),
        train_(options.train),
        deals_views_(options.views),
        ignored_(ignored_label(dataset, settings)) {
    choose(settings);
    const bool labels = is_integer(target().dtype);
    classes_ = labels ? classes_of(dataset, settings) : 0;
    if (labels && classes_ < 1) {
      throw Error(Fault::config,
                  fmt::format("'{}' does not specify the number of classes of '{}'",
                              dataset.files().front().path, target().name),
                  "set data.classes");
    }
    shape_input();
    normalisation_ = normalisation_of(dataset, settings, input().name, planes_.rank() >= 3 ? planes_[0] : 1,
                                      unit(input().dtype));
    prepare_augment(settings, options);
    if (classes_ == 0) read_target_scale(settings.boolean("normalise"));
  }

  [[nodiscard]] LoaderSpec spec() const override {
    LoaderSpec spec;
    spec.input = augment_ ? Shape{planes_[0], output_.height, output_.width} : planes_;
    spec.target = target().shape;
    spec.target_dtype = classes_ > 0 ? Dtype::i32 : Dtype::f32;
    if (classes_ == 0) spec.target_units = target().units;
    spec.target_grid = target().grid;
    spec.target_offset = target_mean_;
    spec.target_scale = target_deviation_;
    spec.classes = classes_;
    spec.samples = dataset_.size();
    return spec;
  }

  [[nodiscard]] int input_tensor() const noexcept override { return input_; }

  [[nodiscard]] std::optional<StoredImages> images() const override {
    const AugmentOptions how = augment_ ? augment_->options() : AugmentOptions{.random = train_};
    const bool whole = output_.height == planes_[1] && output_.width == planes_[2];
    if (input().dtype != Dtype::u8 || planes_.rank() != 3 || planes_[0] > StoredImages::kMostChannels ||
        how.crop == Crop::resized || !(whole || train_))
      return std::nullopt;
    StoredImages images{.pixels = {},
                        .channels = planes_[0],
                        .height = planes_[1],
                        .width = planes_[2],
                        .reflect = how.reflect || !train_,
                        .hole = static_cast<std::int32_t>(train_ ? how.cutout : 0)};
    std::ranges::copy(normalisation_.scale, images.scale.begin());
    std::ranges::copy(normalisation_.offset, images.offset.begin());
    return images;
  }

  void assemble(const Pick& pick, std::byte* input_to, std::byte* target_to,
                Scratch& scratch) const override {
    read_tensor(dataset_, target_, pick.samples, scratch.target);
    const auto count = pick.samples.size() * static_cast<std::size_t>(target().shape.count());
    if (classes_ > 0) {
      copy_labels(pick, scratch.target, reinterpret_cast<std::int32_t*>(target_to));
    } else {
      to_floats(scratch.target.data(), target().dtype, count, reinterpret_cast<float*>(target_to));
      if (normalises_target_) normalise_targets({reinterpret_cast<float*>(target_to), count});
    }
    if (deals_views_) return deal_views(pick, reinterpret_cast<ImageView*>(input_to));
    read_tensor(dataset_, input_, pick.samples, scratch.input);
    feed(pick, scratch, reinterpret_cast<float*>(input_to));
  }

 private:
  [[nodiscard]] const TensorSpec& tensor(int index) const {
    return dataset_.sample()[static_cast<std::size_t>(index)];
  }
  [[nodiscard]] const TensorSpec& input() const { return tensor(input_); }
  [[nodiscard]] const TensorSpec& target() const { return tensor(target_); }
  /// What the stored value 1.0 is.
  static double unit(Dtype dtype) { return dtype == Dtype::u8 ? 255 : 1; }

  /// Targets of tables are stored standardised, with the numbers that undo it. Others become so here.
  void read_target_scale(bool normalise) {
    const bool in_units = !dataset_.fact(kNormaliseTarget).empty();
    if (in_units && !normalise) return;
    const auto mean = stated_numbers(dataset_, "target_mean");
    const auto deviation = stated_numbers(dataset_, "target_deviation");
    const Shape& shape = target().shape;
    const bool each = shape.rank() == 3 && std::ssize(mean) == shape[0];
    if (mean.size() != deviation.size() || (mean.size() != 1 && !each)) return;
    target_mean_ = mean;
    target_deviation_ = deviation;
    normalises_target_ = in_units;
  }

  void normalise_targets(std::span<float> targets) const {
    const std::size_t channels = target_mean_.size();
    const std::size_t plane = static_cast<std::size_t>(target().shape.count()) / channels;
    for (std::size_t i = 0; i < targets.size(); ++i) {
      const std::size_t channel = i / plane % channels;
      const double value = static_cast<double>(targets[i]) - target_mean_[channel];
      targets[i] = static_cast<float>(value / target_deviation_[channel]);
    }
  }

  void choose(const Options& settings) {
    target_ = choose_tensor(dataset_, settings.text("target"), settings.where("target"), target_names());
    input_ = choose_tensor(dataset_, settings.text("input"), settings.where("input"), input_names());
    if (input_ < 0 && dataset_.sample().size() == 2 && target_ >= 0) input_ = 1 - target_;
    if (input_ >= 0 && target_ >= 0) return;
    std::string names;
    for (const auto& each : dataset_.sample()) names += (names.empty() ? "" : ", ") + each.name;
    throw Error(
        Fault::config,
        fmt::format("'{}' does not specify which tensor is the {}; it has: {}", dataset_.files().front().path,
                    input_ < 0 ? "input" : "target", names),
        "set data.input and data.target; to train super-resolution on a single field, set data.downsample");
  }

  /// [height, width] becomes one channel.
  void shape_input() {
    const Shape& shape = input().shape;
    planes_ = shape.rank() == 2 ? Shape{1, shape[0], shape[1]} : shape;
  }

  void prepare_augment(const Options& settings, const AssemblerOptions& options) {
    const auto augment = augment_options(settings, options);
    const std::int64_t size = settings.integer("size");
    if (planes_.rank() == 3) output_ = {planes_[1], planes_[2]};
    if (augment.crop == Crop::none && !augment.flip && size == 0 && augment.cutout == 0) return;
    if (planes_.rank() != 3 || target().shape.rank() != 0) {
      throw Error(
          Fault::config,
          fmt::format("crop, size, flip and cutout need images with one label each, not '{}' {} with '{}' {}",
                      input().name, input().shape.text(), target().name, target().shape.text()),
          "leave data.crop, data.size, data.flip and data.cutout at their defaults");
    }
    const PlaneSize stored = output_;
    if (size > 0) output_ = {size, size};
    augment_.emplace(augment, stored, output_);
  }

  void copy_labels(const Pick& pick, const std::vector<std::byte>& stored, std::int32_t* into) const {
    const auto each = static_cast<std::size_t>(target().shape.count());
    for (std::size_t row = 0; row < pick.samples.size(); ++row) {
      for (std::size_t i = 0; i < each; ++i) {
        const std::size_t at = row * each + i;
        const auto label = is_missing(stored.data(), target().dtype, at)
                               ? ignored_
                               : element_as<std::int64_t>(stored.data(), target().dtype, at);
        if (label != ignored_ && (label < 0 || label >= classes_))
          throw bad_label(dataset_, pick.samples[row], target(), label, classes_);
        *into++ = static_cast<std::int32_t>(label);
      }
    }
  }

  [[nodiscard]] View view(const Pick& pick, std::size_t row) const {
    return augment_->view(static_cast<std::uint64_t>(pick.first_position) + row,
                          {pick.samples[row], pick.epoch});
  }

  void deal_views(const Pick& pick, ImageView* into) const {
    for (std::size_t row = 0; row < pick.samples.size(); ++row)
      into[row] = augment_ ? augment_->stored_view(view(pick, row), pick.samples[row])
                           : ImageView{.image = static_cast<std::int32_t>(pick.samples[row])};
  }

  void feed(const Pick& pick, Scratch& scratch, float* into) const {
    const auto count = static_cast<std::size_t>(input().shape.count());
    const std::size_t channels = normalisation_.scale.size();
    if (augment_) scratch.plane.resize(count);
    for (std::size_t row = 0; row < pick.samples.size(); ++row) {
      const std::byte* stored = scratch.input.data() + row * count * size_of(input().dtype);
      if (augment_) {
        to_floats(stored, input().dtype, count, scratch.plane.data());
        augment_->apply(view(pick, row), scratch.plane.data(), normalisation_, into);
        into += static_cast<std::int64_t>(channels) * output_.height * output_.width;
        continue;
      }
      to_floats(stored, input().dtype, count, into);
      for (std::size_t i = 0; i < count; ++i) {
        const std::size_t channel = i / (count / channels);
        into[i] = into[i] * normalisation_.scale[channel] + normalisation_.offset[channel];
      }
      into += count;
    }
  }

  const Dataset& dataset_;
  bool train_, deals_views_;
  std::int64_t ignored_;
  int input_ = -1, target_ = -1;
  std::int64_t classes_ = 0;
  Shape planes_;
  Normalisation normalisation_;
  std::vector<double> target_mean_, target_deviation_;  ///< per channel; empty: targets are fed as stored
  bool normalises_target_ = false;                      ///< stored ones are in their units
  std::optional<Augment> augment_;
  PlaneSize output_;
};

}  // namespace

std::unique_ptr<Assembler> assemble_samples(const Dataset& dataset, const Options& settings,
                                            const AssemblerOptions& options) {
  return std::make_unique<SamplesWithTargets>(dataset, settings, options);
}

}  // namespace lockstep::data
