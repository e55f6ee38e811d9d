#include "trainer/optim/rate_schedule.h"

#include <algorithm>
#include <cmath>
#include <numbers>
#include <string>
#include <vector>

#include "trainer/optim/plateau.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kStepSettings[] = {
    {"at", SettingType::reals, "[0.5, 0.75]",
     "milestones at which the learning rate drops, as fractions of the steps after warm-up", "[0,1]"},
    {"factor", SettingType::real, "0.1", "factor that multiplies the learning rate at each milestone (gamma)",
     "(0,1]"},
};
constexpr Setting kDecaySettings[] = {
    {"final", SettingType::real, "0", "final learning rate as a fraction of the peak", "[0,1]"},
};
constexpr Setting kWsdSettings[] = {
    {"decay", SettingType::real, "0.2",
     "length of the final decay phase as a fraction of the steps after warm-up", "(0,1]"},
    {"final", SettingType::real, "0", "final learning rate as a fraction of the peak", "[0,1]"},
};
/// Of a training that is shorter than its warm-up, so much warms up: a tenth.
constexpr std::int64_t kWarmupPart = 10;

constexpr Setting kRateSettings[] = {
    {"peak", SettingType::real, "0.1", "peak learning rate, reached after warm-up", "(0,inf)"},
    {"warmup_steps", SettingType::integer, "0", "number of steps of linear learning rate warm-up", "[0,inf)"},
    {"warmup_from", SettingType::real, "0",
     "learning rate at the start of warm-up as a fraction of the peak; the first of N steps already adds 1/N "
     "of the increase",
     "[0,1]"},
    {"scaling", SettingType::text, "none",
     "rule that scales the peak learning rate with the global batch size", "none|linear|sqrt"},
    {"reference_batch", SettingType::integer, "256", "global batch size at which rate.peak applies unscaled",
     "[1,inf)"},
};

RateShape constant_shape(const Options& /*options*/) {
  return [](std::int64_t, std::int64_t) { return 1.0; };
}

/// That part of the steps. 0.55 * 100 is a little above 55 in doubles, but 55 is meant.
double schedule_fraction(double part, std::int64_t steps) {
  constexpr double kRounding = 1e-9;
  const double product = part * static_cast<double>(steps), whole = std::round(product);
  return std::abs(product - whole) < kRounding ? whole : product;
}

RateShape step_shape(const Options& options) {
  return [at = options.reals("at"), factor = options.real("factor")](std::int64_t step, std::int64_t steps) {
    const auto dropped = std::ranges::count_if(
        at, [&](double part) { return static_cast<double>(step) >= schedule_fraction(part, steps); });
    return std::pow(factor, static_cast<double>(dropped));
  };
}

/// Where training is between warm-up and the last step, in [0, 1].
double progress(std::int64_t step, std::int64_t steps) {
  return steps <= 0 ? 1.0 : std::clamp(static_cast<double>(step) / static_cast<double>(steps), 0.0, 1.0);
}

RateShape cosine_shape(const Options& options) {
  return [last = options.real("final")](std::int64_t step, std::int64_t steps) {
    return last + (1 - last) * 0.5 * (1 + std::cos(std::numbers::pi * progress(step, steps)));
  };
}

RateShape linear_shape(const Options& options) {
  return [last = options.real("final")](std::int64_t step, std::int64_t steps) {
    return 1 + (last - 1) * progress(step, steps);
  };
}

/// The peak, then a straight line.
RateShape wsd_shape(const Options& options) {
  return
      [decay = options.real("decay"), last = options.real("final")](std::int64_t step, std::int64_t steps) {
        const double fallen = (progress(step, steps) - (1 - decay)) / decay;
        return 1 + (last - 1) * std::max(0.0, fallen);
      };
}

template <RateShape (*kShape)(const Options&)>
std::unique_ptr<RateShape> make_shape(const Options& options) {
  return std::make_unique<RateShape>(kShape(options));
}

const Registry<RateShape>::Row kShapeRows[] = {
    {"constant", "constant learning rate after warm-up", {}, make_shape<constant_shape>},
    {"step", "multiply the learning rate by a factor at given milestones (MultiStepLR)", kStepSettings,
     make_shape<step_shape>},
    {"cosine", "cosine annealing to the final learning rate (Loshchilov & Hutter, 2017)", kDecaySettings,
     make_shape<cosine_shape>},
    {"linear", "linear decay to the final learning rate", kDecaySettings, make_shape<linear_shape>},
    {"wsd", "warmup-stable-decay (trapezoidal): constant learning rate, then linear decay at the end",
     kWsdSettings, make_shape<wsd_shape>},
    {"plateau",
     "reduce the learning rate when the metric of eval.best stops improving (ReduceLROnPlateau); evaluates "
     "after every epoch unless an interval is set",
     plateau_settings(), make_shape<constant_shape>},
};

double scaled(const Options& settings, std::int64_t global_batch) {
  const std::string rule = settings.text("scaling");
  const std::int64_t reference =
      settings.used_if(rule != "none", "rate.scaling is none").integer("reference_batch");
  const double ratio = static_cast<double>(global_batch) / static_cast<double>(reference);
  if (rule == "linear") return ratio;
  if (rule == "sqrt") return std::sqrt(ratio);
  return 1;
}

}  // namespace

const Registry<RateShape>& rate_shapes() {
  static const Registry<RateShape> kTable("rate_shape", kShapeRows);
  return kTable;
}

std::span<const Setting> rate_settings() { return kRateSettings; }

RateSchedule::RateSchedule(const Options& settings, std::unique_ptr<RateShape> shape,
                           std::int64_t global_batch, std::int64_t steps)
    : shape_(std::move(shape)),
      peak_(settings.real("peak") * scaled(settings, global_batch)),
      start_factor_(settings.used_if(settings.integer("warmup_steps") > 0, "rate.warmup_steps is 0")
                        .real("warmup_from")),
      warmup_(settings.integer("warmup_steps")),
      steps_(steps) {
  if (warmup_ <= steps_) return;
  note_ = settings.where("warmup_steps") + " is " + std::to_string(warmup_) + ", but training has only " +
          std::to_string(steps_) + " steps: reducing the warm-up steps to " +
          std::to_string(steps_ / kWarmupPart);
  warmup_ = steps_ / kWarmupPart;
}

float RateSchedule::at(std::int64_t step) const {
  if (step < warmup_) {
    // The first step already moves: rate (step + 1) / warm-up of the way up.
    const double way = static_cast<double>(step + 1) / static_cast<double>(warmup_);
    return static_cast<float>(peak_ * (start_factor_ + (1 - start_factor_) * way));
  }
  return static_cast<float>(peak_ * (*shape_)(step - warmup_, steps_ - warmup_));
}

RateSchedule make_rate(const Config& config, std::int64_t global_batch, std::int64_t steps) {
  return {config.section("rate"),
          rate_shapes().create(config.part_name("rate_shape"), config.part("rate_shape")), global_batch,
          steps};
}

}  // namespace lockstep::trainer
