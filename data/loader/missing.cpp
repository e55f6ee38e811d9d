// Applies the setting data.missing to assembled samples.

#include <algorithm>
#include <bit>
#include <cmath>
#include <optional>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/loader/assemble.h"
#include "data/loader/transform.h"

namespace lockstep::data {
namespace {

bool is_gap(float value) {
  return std::isnan(value) && std::bit_cast<std::uint32_t>(value) != kPaddedTargetBits;
}

/// Missing values among `count` floats.
std::int64_t count_gaps(const float* values, std::int64_t count) {
  std::int64_t gaps = 0;
  for (std::int64_t i = 0; i < count; ++i) gaps += is_gap(values[i]) ? 1 : 0;
  return gaps;
}

enum class Policy : std::uint8_t { refuse, mask, mean };

class Treated final : public Assembler {
 public:
  Treated(std::unique_ptr<Assembler> assembler, const Dataset& dataset, const Options& settings,
          bool refuse_nan)
      : assembler_(std::move(assembler)),
        dataset_(dataset),
        spec_(assembler_->spec()),
        where_(settings.where("missing")),
        makes_input_(settings.integer("downsample") > 1 || forecasts_itself(dataset, settings)) {
    const std::string policy = settings.text("missing");
    policy_ = policy == "mask" ? Policy::mask : policy == "mean" ? Policy::mean : Policy::refuse;
    const bool declared = std::ranges::any_of(dataset.sample(), &TensorSpec::missing);
    const auto input = static_cast<std::size_t>(assembler_->input_tensor());
    const bool hidden = refuse_nan && is_float(dataset.sample()[input].dtype);
    looks_at_input_ = spec_.input_dtype == Dtype::f32 && (declared || hidden || policy_ != Policy::refuse);
    const bool mean_known = !settings.reals("mean").empty() || !dataset.fact("mean").empty();
    mean_fed_ = settings.boolean("normalise") && mean_known;
  }

  [[nodiscard]] LoaderSpec spec() const override { return spec_; }
  [[nodiscard]] int input_tensor() const noexcept override { return assembler_->input_tensor(); }

  [[nodiscard]] std::optional<StoredImages> images() const override {
    return looks_at_input_ ? std::nullopt : assembler_->images();
  }

  void assemble(const Pick& pick, std::byte* input, std::byte* target, Scratch& scratch) const override {
    assembler_->assemble(pick, input, target, scratch);
    const auto rows = static_cast<std::int64_t>(pick.samples.size());
    for (std::int64_t row = 0; row < rows; ++row) {
      const std::int64_t sample = pick.samples[static_cast<std::size_t>(row)];
      if (spec_.target_dtype == Dtype::f32 && !spec_.boxes)
        treat_target(sample, field(target, spec_.target, row));
      if (looks_at_input_) treat_input(sample, field(input, spec_.input, row));
    }
  }

 private:
  static float* field(std::byte* all, const Shape& sample, std::int64_t row) {
    return reinterpret_cast<float*>(all) + row * sample.count();
  }

  void treat_target(std::int64_t sample, float* values) const {
    const std::int64_t gaps = count_gaps(values, spec_.target.count());
    if (gaps == 0) return;
    if (policy_ == Policy::refuse) throw refused(sample, gaps, spec_.target.count(), "target");
    if (makes_input_ && !mean_fed_) throw no_mean(sample);
    if (policy_ == Policy::mask) return;
    if (spec_.target_scale.empty()) throw unfilled(sample);
    fill(values, spec_.target.count());
  }

  void treat_input(std::int64_t sample, float* values) const {
    const std::int64_t gaps = count_gaps(values, spec_.input.count());
    if (gaps == 0) return;
    if (policy_ == Policy::refuse) throw refused(sample, gaps, spec_.input.count(), "input");
    if (!mean_fed_) throw no_mean(sample);
    fill(values, spec_.input.count());
  }

  /// The mean is 0 after normalisation.
  static void fill(float* values, std::int64_t count) {
    std::replace_if(values, values + count, is_gap, 0.0F);
  }

  [[nodiscard]] Error refused(std::int64_t sample, std::int64_t gaps, std::int64_t all,
                              const char* what) const {
    return {
        Fault::data,
        fmt::format("{}: {} of {} elements of the {} are missing", dataset_.where(sample), gaps, all, what),
        fmt::format("set {} to mask (the loss ignores missing targets, and missing inputs are replaced by "
                    "the mean) or to mean",
                    where_)};
  }

  [[nodiscard]] Error no_mean(std::int64_t sample) const {
    return {Fault::config,
            fmt::format("{}: input elements are missing, and there is no mean to replace them with",
                        dataset_.where(sample)),
            "set data.mean and data.deviation and keep data.normalise enabled, or import the data, which "
            "computes both"};
  }
  [[nodiscard]] Error unfilled(std::int64_t sample) const {
    return {Fault::config,
            fmt::format("{}: target elements are missing, and there is no target mean to replace them with",
                        dataset_.where(sample)),
            fmt::format("set {} to mask, so that the loss ignores them", where_)};
  }

  std::unique_ptr<Assembler> assembler_;
  const Dataset& dataset_;
  LoaderSpec spec_;
  std::string where_;
  bool makes_input_;  ///< the target does
  Policy policy_ = Policy::refuse;
  bool looks_at_input_ = false;
  bool mean_fed_ = false;
};

}  // namespace

std::unique_ptr<Assembler> treat_missing(std::unique_ptr<Assembler> assembler, const Dataset& dataset,
                                         const Options& settings, bool refuse_nan) {
  return std::make_unique<Treated>(std::move(assembler), dataset, settings, refuse_nan);
}

}  // namespace lockstep::data
