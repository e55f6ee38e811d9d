#include "trainer/optim/plateau.h"

#include <algorithm>
#include <array>
#include <cmath>

namespace lockstep::trainer {

namespace {

constexpr std::array kPlateauSettings{
    Setting{"factor", SettingType::real, "0.1", "factor that multiplies the learning rate at each reduction",
            "(0,1)"},
    Setting{"patience", SettingType::integer, "10",
            "number of evaluations without improvement that are tolerated before a reduction", "[0,inf)"},
    Setting{"threshold", SettingType::real, "0.0001", "smallest change that counts as an improvement",
            "[0,inf)"},
    Setting{"threshold_mode", SettingType::text, "rel", "whether the threshold is relative or absolute",
            "rel|abs"},
    Setting{"cooldown", SettingType::integer, "0", "number of evaluations to ignore after a reduction",
            "[0,inf)"},
    Setting{"min_lr", SettingType::real, "0", "lower bound of the learning rate", "[0,inf)"},
};

/// Smaller reductions are skipped. This is the default `eps` of ReduceLROnPlateau.
constexpr double kSmallestReduction = 1e-8;

bool improves_on(double best, double value, bool larger_is_better, const Options& settings) {
  const double sign = larger_is_better ? 1 : -1, threshold = sign * settings.real("threshold");
  if (std::isnan(best)) return sign * value > -HUGE_VAL;
  const double bar = settings.text("threshold_mode") == "rel" ? best * (1 + threshold) : best + threshold;
  return sign * value > sign * bar;
}

}  // namespace

std::span<const Setting> plateau_settings() noexcept { return kPlateauSettings; }

PlateauState plateau_after(PlateauState state, double value, bool larger_is_better, const Options& settings,
                           double peak) {
  const bool improved = improves_on(state.best, value, larger_is_better, settings);
  if (improved) state.best = value;
  state.bad = improved || state.cooldown > 0 ? 0 : state.bad + 1;
  state.cooldown = std::max<std::int64_t>(state.cooldown - 1, 0);
  if (state.bad <= settings.integer("patience")) return state;

  const double lower = std::max(state.scale * settings.real("factor"), settings.real("min_lr") / peak);
  if ((state.scale - lower) * peak > kSmallestReduction) state.scale = lower;
  state.cooldown = settings.integer("cooldown");
  state.bad = 0;
  return state;
}

}  // namespace lockstep::trainer
