// Super-resolution of fields: the target is the stored field, the input the same field averaged over squares
// (area means, as a coarser model would give), optionally brought back to the target's size.
#include <algorithm>
#include <cmath>
#include <optional>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/loader/assemble.h"
#include "data/loader/sample_views.h"
#include "data/resample.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

class FieldPairs final : public Assembler {
 public:
  FieldPairs(const Dataset& dataset, const Options& settings, const AssemblerOptions& options)
      : dataset_(dataset), factor_(settings.integer("downsample")), upsample_(settings.text("upsample")) {
    tensor_ = choose_tensor(dataset, settings.text("target"), settings.where("target"), field_names());
    if (tensor_ < 0) tensor_ = 0;
    const auto& spec = dataset.sample()[static_cast<std::size_t>(tensor_)];
    const int rank = spec.shape.rank();
    if (rank != 2 && rank != 3)
      throw misfit(spec, "is not a 2-D field: expected [height, width] or [channels, height, width]");
    channels_ = rank == 3 ? spec.shape[0] : 1;
    target_ = forecasts_itself(dataset, settings) ? 1 : tensor_;
    spec_.input = spec_.target = Shape{channels_, spec.shape[rank - 2], spec.shape[rank - 1]};
    spec_.target_grid = spec.grid;
    views_ = SampleViews::of(settings, options, {spec.name, spec.dtype, spec_.input}, spec);
    if (views_) views_->describe(spec_);
    height_ = spec_.target[1];
    width_ = spec_.target[2];
    if (height_ % factor_ != 0 || width_ % factor_ != 0) {
      throw misfit(spec, fmt::format("{} a height or width that is not divisible by {}",
                                     views_ ? "is cropped to" : "has", factor_));
    }
    if (upsample_ == "bilinear") {
      bilinear_.emplace(PlaneSize{height_ / factor_, width_ / factor_}, PlaneSize{height_, width_});
    }
    normalisation_ = normalisation_of(dataset, settings, spec.name, channels_, input_unit(dataset, spec));
  }

  [[nodiscard]] LoaderSpec spec() const override {
    LoaderSpec spec = spec_;
    if (upsample_ == "none") spec.input = Shape{channels_, height_ / factor_, width_ / factor_};
    spec.target_dtype = Dtype::f32;
    describe_normalised_target(normalisation_, spec);
    spec.target_units = dataset_.sample()[static_cast<std::size_t>(tensor_)].units;
    spec.samples = dataset_.size();
    return spec;
  }

  [[nodiscard]] int input_tensor() const noexcept override { return tensor_; }

  void assemble(const Pick& pick, std::byte* input, std::byte* target, Scratch& scratch) const override {
    const std::int64_t plane = height_ * width_;
    const std::int64_t input_plane = upsample_ == "none" ? plane / (factor_ * factor_) : plane;
    auto* fields = reinterpret_cast<float*>(target);
    auto* coarse = reinterpret_cast<float*>(input);
    scratch.field.resize(static_cast<std::size_t>(channels_ * plane));
    for (std::size_t row = 0; row < pick.samples.size(); ++row, fields += channels_ * plane) {
      const View view = views_ ? views_->view(pick, row) : View{};
      load(target_, pick.samples[row], view, scratch, fields);
      if (target_ == tensor_) std::copy_n(fields, scratch.field.size(), scratch.field.data());
      if (target_ != tensor_) load(tensor_, pick.samples[row], view, scratch, scratch.field.data());
      for (std::int64_t channel = 0; channel < channels_; ++channel, coarse += input_plane) {
        float* const field = scratch.field.data() + channel * plane;
        if (views_) views_->augment().blank(view, field);
        coarsen(field, scratch, coarse);
      }
    }
  }

 private:
  /// One field at full resolution, normalised and augmented.
  void load(int tensor, std::int64_t sample, const View& view, Scratch& scratch, float* into) const {
    const TensorSpec& spec = dataset_.sample()[static_cast<std::size_t>(tensor)];
    const auto count = static_cast<std::size_t>(spec.shape.count());
    read_tensor(dataset_, tensor, {&sample, 1}, scratch.input);
    if (views_) scratch.plane.resize(count);
    float* const field = views_ ? scratch.plane.data() : into;
    to_floats(scratch.input.data(), spec.dtype, count, field);
    normalise(normalisation_, {field, count});
    if (views_) views_->move_target(view, field, into);
  }

  [[nodiscard]] Error misfit(const TensorSpec& spec, const std::string& why) const {
    return {Fault::config, fmt::format("tensor '{}' {} {}", spec.name, spec.shape.text(), why),
            "choose another data.target or data.downsample"};
  }

  /// Means of what is not missing; a square without any value becomes the mean of all, which is 0.
  void average(const float* field, float* into) const {
    average_squares(field, height_, width_, factor_, into);
    std::replace_if(
        into, into + height_ / factor_ * (width_ / factor_), [](float value) { return std::isnan(value); },
        0.0F);
  }

  void coarsen(const float* field, Scratch& scratch, float* into) const {
    if (upsample_ == "none") return average(field, into);
    scratch.plane.resize(static_cast<std::size_t>(height_ / factor_ * (width_ / factor_)));
    average(field, scratch.plane.data());
    const PlaneSize from{height_ / factor_, width_ / factor_};
    if (upsample_ == "nearest") {
      repeat_squares(scratch.plane.data(), from, factor_, into);
    } else {
      bilinear_->apply(scratch.plane.data(), into);
    }
  }

  const Dataset& dataset_;
  std::int64_t factor_;
  std::string upsample_;
  int tensor_, target_ = 0;  ///< they differ with data.lead
  LoaderSpec spec_;          ///< before downsampling
  std::optional<SampleViews> views_;
  std::int64_t channels_ = 1, height_ = 0, width_ = 0;
  Normalisation normalisation_;
  std::optional<Resampler> bilinear_;
};

}  // namespace

std::unique_ptr<Assembler> assemble_fields(const Dataset& dataset, const Options& settings,
                                           const AssemblerOptions& options) {
  return std::make_unique<FieldPairs>(dataset, settings, options);
}

}  // namespace lockstep::data
