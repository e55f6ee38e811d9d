// One row per sample: an input tensor (image or any numbers) with a class label, a mask of classes, boxes,
// or a target of numbers.
#include <algorithm>
#include <atomic>
#include <cmath>
#include <cstdio>
#include <optional>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/elements.h"
#include "data/loader/assemble.h"
#include "data/loader/sample_views.h"
#include "data/numbers.h"
#include "data/schema/boxes/labelled_share.h"
#include "data/schema/check_labels.h"
#include "data/schema/layout.h"
#include "data/schema/scales.h"
#include "data/schema/statistics.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

/// Bounds a thread's scratch memory, however large the microbatch is.
constexpr std::size_t kReadTogetherBytes = 8 << 20;

/// Whether the stored values would overflow f32, or lose their variation in it, as timestamps do.
bool needs_doubles(Dtype dtype, const Normalisation& normalisation) {
  constexpr double kWidest = 1e30;
  if (dtype != Dtype::f64 && dtype != Dtype::i64 && dtype != Dtype::i32) return false;
  const auto is_extreme = [](double deviation) { return deviation > kWidest || deviation < 1 / kWidest; };
  return std::ranges::any_of(normalisation.deviation, is_extreme) ||
         exceeds_f32_precision(normalisation.mean, normalisation.deviation);
}

class SamplesWithTargets final : public Assembler {
 public:
  SamplesWithTargets(const Dataset& dataset, const Options& settings, const AssemblerOptions& options)
      : dataset_(dataset),
        train_(options.train),
        deals_views_(options.views),
        own_future_(forecasts_itself(dataset, settings)),
        ignored_(ignored_label(dataset, settings)) {
    choose(settings);
    const bool labels = (!is_float(target().dtype) || target().boxes) && !own_future_;
    classes_ = labels ? classes_of(dataset, settings) : 0;
    if (labels && classes_ < 1) {
      throw Error(Fault::config,
                  fmt::format("'{}' does not specify the number of classes of '{}'",
                              dataset.files().front().path, target().name),
                  "set data.classes");
    }
    shape_input(settings);
    const int spatial_axes = static_cast<int>(settings.integer("spatial_axes"));
    // A forecast with one mean keeps one scale for its targets, whose errors are then in their units.
    const auto has_several = [&](const char* key) {
      return settings.reals(key).size() > 1 || numbers_in(dataset.fact(key)).size() > 1;
    };
    const bool is_vector =
        planes_.rank() == 1 && (!own_future_ || has_several("mean") || has_several("deviation"));
    normalisation_ = normalisation_of(dataset, settings, input().name,
                                      is_vector ? planes_[0] : channels_of(planes_, spatial_axes),
                                      input_unit(dataset, input()));
    if (!own_future_ && needs_doubles(input().dtype, normalisation_)) {
      in_doubles_ = normalisation_;
      std::ranges::fill(normalisation_.scale, 1.0F);
      std::ranges::fill(normalisation_.offset, 0.0F);
    }
    watches_outliers_ = has_columns(input()) &&
                        (has_several("deviation") || !dataset.fact("table").empty()) &&
                        settings.boolean("normalise");
    views_ = SampleViews::of(settings, options, {input().name, input().dtype, planes_}, target());
    if (classes_ == 0 && !own_future_) read_target_scale(settings.boolean("normalise"));
    describe();
  }

  [[nodiscard]] LoaderSpec spec() const override { return spec_; }

  [[nodiscard]] int input_tensor() const noexcept override { return input_; }

  [[nodiscard]] std::optional<StoredImages> images() const override {
    const AugmentOptions how = views_ ? views_->augment().options() : AugmentOptions{.random = train_};
    if (input().dtype != Dtype::u8 || planes_.rank() != 3 || planes_[0] > StoredImages::kMostChannels ||
        (views_ && !views_->augment().fits_device()))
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
    const std::size_t target_bytes =
        static_cast<std::size_t>(spec_.target.count()) * size_of(spec_.target_dtype);
    const std::size_t group =
        std::max<std::size_t>(1, kReadTogetherBytes / (1 + input().bytes() + target().bytes()));
    for (std::size_t row = 0; row < pick.samples.size(); ++row) {
      const std::size_t i = row % group;
      if (i == 0)
        read(std::span(pick.samples).subspan(row, std::min(group, pick.samples.size() - row)), scratch);
      const View view = views_ ? views_->view(pick, row) : View{};
      const std::byte* stored =
          (input_ == target_ ? scratch.input : scratch.target).data() + i * target().bytes();
      std::byte* const into = target_to + row * target_bytes;
      if (spec_.boxes) {
        feed_boxes(view, stored, reinterpret_cast<float*>(into));
      } else if (classes_ > 0) {
        feed_labels(pick.samples[row], view, stored, scratch, reinterpret_cast<std::int32_t*>(into));
      } else {
        feed_numbers(view, stored, scratch, reinterpret_cast<float*>(into));
      }
      if (deals_views_) {
        reinterpret_cast<ImageView*>(input_to)[row] = stored_view(view, pick.samples[row]);
      } else {
        float* const fed =
            reinterpret_cast<float*>(input_to) + static_cast<std::int64_t>(row) * spec_.input.count();
        feed(view, scratch.input.data() + i * input().bytes(), scratch, fed);
        if (watches_outliers_) report_outlier(pick.samples[row], fed);
      }
    }
  }

 private:
  [[nodiscard]] const TensorSpec& tensor(int index) const {
    return dataset_.sample()[static_cast<std::size_t>(index)];
  }
  [[nodiscard]] const TensorSpec& input() const { return tensor(input_); }
  [[nodiscard]] const TensorSpec& target() const { return tensor(target_); }

  /// Targets of tables are stored standardised, with the numbers that undo it. Others become so here.
  void read_target_scale(bool enabled) {
    const bool in_units = !dataset_.fact(kNormaliseTarget).empty();
    if (in_units && !enabled) return;
    const auto mean = stated_numbers(dataset_, "target_mean");
    const auto deviation = stated_numbers(dataset_, "target_deviation");
    const Shape& shape = target().shape;
    // The stored values decide, so that a run keeps the normalisation it was trained with.
    const bool each = shape.rank() >= 1 && std::ssize(mean) == shape[0];
    if (mean.size() != deviation.size() || (mean.size() != 1 && !each)) return;
    target_mean_ = mean;
    target_deviation_ = deviation;
    normalises_target_ = in_units;
  }

  void normalise_targets(const std::byte* stored, std::span<float> targets) const {
    const std::size_t plane = targets.size() / target_mean_.size();
    const bool is_wide =
        target().dtype == Dtype::f64 && exceeds_f32_precision(target_mean_, target_deviation_);
    for (std::size_t channel = 0; channel < target_mean_.size(); ++channel) {
      const double mean = target_mean_[channel], deviation = target_deviation_[channel];
      for (std::size_t i = channel * plane; i < (channel + 1) * plane; ++i) {
        const double value =
            is_wide ? element_as<double>(stored, Dtype::f64, i) : static_cast<double>(targets[i]);
        targets[i] = static_cast<float>((value - mean) / deviation);
      }
    }
  }

  /// Statistics from a part of the samples may have missed a column's rare values. Each rank reports its
  /// first itself, because only it reads the sample.
  void report_outlier(std::int64_t sample, const float* columns) const {
    constexpr float kOutlier = 1000;  // standard deviations
    const float* const end = columns + spec_.input.count();
    const float* const found =
        std::find_if(columns, end, [](float value) { return std::abs(value) > kOutlier; });
    if (found == end || !watches_outliers_.exchange(false)) return;
    const char* const cure = ", or set data.deviation, or import the data, which measures all samples";
    std::fputs(fmt::format("warning  {}: column {} is {:.3g} standard deviations from the mean that "
                           "normalises it; check the value{}\n",
                           dataset_.where(sample), found - columns, *found,
                           dataset_.fact("table").empty() ? cure : "")
                   .c_str(),
               stderr);
  }

  void choose(const Options& settings) {
    if (settings.integer("lead") > 0 && dataset_.sample().size() == 2) {
      input_ = 0;
      target_ = 1;
      return;
    }
    target_ = choose_tensor(dataset_, settings.text("target"), settings.where("target"), target_names());
    if (target_ < 0) target_ = box_tensor(dataset_);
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
  void shape_input(const Options& settings) {
    const Shape& shape = input().shape;
    planes_ =
        shape.rank() == 2 && settings.integer("spatial_axes") != 1 ? Shape{1, shape[0], shape[1]} : shape;
  }

  void describe() {
    spec_.input = planes_;
    spec_.target = own_future_ ? planes_ : target().shape;
    spec_.boxes = target().boxes;
    if (spec_.boxes)
      spec_.box_window = {0, 0, static_cast<double>(planes_[1]), static_cast<double>(planes_[2])};
    spec_.target_dtype = classes_ > 0 && !spec_.boxes ? Dtype::i32 : Dtype::f32;
    if (classes_ == 0) spec_.target_units = target().units;
    spec_.target_grid = target().grid;
    spec_.target_offset = target_mean_;
    spec_.target_scale = target_deviation_;
    if (own_future_) describe_normalised_target(normalisation_, spec_);
    spec_.classes = classes_;
    spec_.samples = dataset_.size();
    if (views_) views_->describe(spec_);
  }

  /// Both tensors in one call, so that a file that is one sample is opened once.
  void read(std::span<const std::int64_t> samples, Scratch& scratch) const {
    SampleBuffers buffers{std::vector<std::byte*>(dataset_.sample().size(), nullptr)};
    const auto want = [&](int index, std::vector<std::byte>& into) {
      into.resize(std::max(into.size(), tensor(index).bytes() * samples.size()));
      buffers.tensors[static_cast<std::size_t>(index)] = into.data();
    };
    if (input_ != target_) want(target_, scratch.target);
    if (input_ == target_ || !deals_views_) want(input_, scratch.input);
    dataset_.read(samples, buffers);
  }

  [[nodiscard]] bool moves_target() const { return views_ && views_->moves_target(); }

  void feed_labels(std::int64_t sample, const View& view, const std::byte* stored, Scratch& scratch,
                   std::int32_t* into) const {
    const auto count = static_cast<std::size_t>(target().shape.count());
    const Dtype dtype = target().dtype;
    if (moves_target()) scratch.labels.resize(count);
    std::int32_t* const labels = moves_target() ? scratch.labels.data() : into;
    for (std::size_t i = 0; i < count; ++i) {
      const auto label = is_missing(stored, dtype, i) ? ignored_ : element_as<std::int64_t>(stored, dtype, i);
      if (label != ignored_ && (label < 0 || label >= classes_))
        throw bad_label(dataset_, sample, target(), label, classes_);
      labels[i] = static_cast<std::int32_t>(label);
    }
    if (moves_target()) views_->move_target(view, labels, static_cast<std::int32_t>(ignored_), into);
  }

  void feed_boxes(const View& view, const std::byte* stored, float* into) const {
    const std::span from(reinterpret_cast<const float*>(stored),
                         static_cast<std::size_t>(target().shape.count()));
    if (views_) views_->move_box_target(view, from, {into, static_cast<std::size_t>(spec_.target.count())});
    if (!views_) std::ranges::copy(from, into);
  }

  void feed_numbers(const View& view, const std::byte* stored, Scratch& scratch, float* into) const {
    const auto count = static_cast<std::size_t>(target().shape.count());
    if (moves_target()) scratch.plane.resize(std::max(scratch.plane.size(), count));
    const std::span<float> numbers(moves_target() ? scratch.plane.data() : into, count);
    to_floats(stored, target().dtype, count, numbers.data());
    if (normalises_target_) normalise_targets(stored, numbers);
    if (own_future_) normalise(normalisation_, numbers);
    if (moves_target()) views_->move_target(view, numbers.data(), into);
  }

  [[nodiscard]] ImageView stored_view(const View& view, std::int64_t sample) const {
    return views_ ? views_->augment().stored_view(view, sample)
                  : ImageView{.image = static_cast<std::int32_t>(sample)};
  }

  void convert_input(const std::byte* stored, std::size_t count, float* into) const {
    const Dtype dtype = input().dtype;
    if (!in_doubles_) return to_floats(stored, dtype, count, into);
    const std::size_t plane = count / in_doubles_->mean.size();
    for (std::size_t i = 0; i < count; ++i) {
      const double value =
          is_missing(stored, dtype, i) ? kMissing<double> : element_as<double>(stored, dtype, i);
      into[i] =
          static_cast<float>((value - in_doubles_->mean[i / plane]) / in_doubles_->deviation[i / plane]);
    }
  }

  void feed(const View& view, const std::byte* stored, Scratch& scratch, float* into) const {
    const auto count = static_cast<std::size_t>(input().shape.count());
    if (!views_) {
      convert_input(stored, count, into);
      return normalise(normalisation_, {into, count});
    }
    const auto* values = reinterpret_cast<const float*>(stored);
    if (input().dtype != Dtype::f32) {
      scratch.plane.resize(std::max(scratch.plane.size(), count));
      convert_input(stored, count, scratch.plane.data());
      values = scratch.plane.data();
    }
    views_->augment().apply(view, values, normalisation_, into);
  }

  const Dataset& dataset_;
  bool train_, deals_views_;
  bool own_future_;  ///< see forecasts_itself()
  std::int64_t ignored_;
  int input_ = -1, target_ = -1;
  std::int64_t classes_ = 0;
  Shape planes_;
  Normalisation normalisation_;
  std::optional<Normalisation> in_doubles_;  ///< if set, it replaces normalisation_, which then does nothing
  std::vector<double> target_mean_, target_deviation_;  ///< per channel; empty: targets are fed as stored
  bool normalises_target_ = false;                      ///< stored ones are in their units
  mutable std::atomic<bool> watches_outliers_ = false;
  std::optional<SampleViews> views_;
  LoaderSpec spec_;
};

}  // namespace

std::unique_ptr<Assembler> assemble_samples(const Dataset& dataset, const Options& settings,
                                            const AssemblerOptions& options) {
  return std::make_unique<SamplesWithTargets>(dataset, settings, options);
}

}  // namespace lockstep::data
