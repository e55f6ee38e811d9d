#include "trainer/step/moving_average.h"

#include <spdlog/fmt/fmt.h>

#include <cmath>

#include "core/vector/vector.h"

namespace lockstep::trainer {
namespace {

constexpr auto kAverageScope = "average", kAverageFrom = "average_from";

}  // namespace

MovingAverage::MovingAverage(const StepContext& site, const EmaRule& rule) : site_(site), rule_(rule) {
  if (rule.decay == 0) return;
  const ParameterStore& store = site.replica.store();
  values_ = make_array(store.device(), Dtype::f32, store.values().count);
  state_ = make_array(store.device(), Dtype::f32, store.state().count);
}

void MovingAverage::begin() {
  if (rule_.decay == 0) return;
  vector::cast(site_.replica.store().values(), values(), site_.compute);
  vector::cast(site_.replica.store().state(), state(), site_.compute);
}

void MovingAverage::update(const StepScalars* scalars) {
  if (rule_.decay == 0) return;
  site_.kernels.update_average(values(), site_.replica.store().values(), rule_, scalars, site_.compute);
  site_.kernels.update_average(state(), site_.replica.store().state(), rule_, scalars, site_.compute);
}

std::string MovingAverage::warning(std::int64_t steps) const {
  constexpr double kHarmless = 0.1;
  const std::int64_t updates = steps - rule_.first_step;
  const double share = std::pow(static_cast<double>(rule_.decay), static_cast<double>(updates));
  if (rule_.decay == 0 || rule_.warmup || share <= kHarmless) return "";
  return fmt::format(
      "train.ema is {}: after {} steps the initial weights still make up {:.0f} % of the average that is "
      "evaluated and exported; set train.ema_warmup=true, or lower train.ema",
      rule_.decay, updates, 100 * share);
}

void MovingAverage::save(StateWriter& writer) const {
  if (rule_.decay == 0) return;
  StateWriter average = writer.scope(kAverageScope);
  save_slots(average, site_.replica.store().layout(), values());
  save_slots(average, site_.replica.store().state_layout(), state());
  writer.integer(kAverageFrom, rule_.first_step);
}

void MovingAverage::load(const StateReader& reader) {
  if (rule_.decay == 0) return;
  begin();
  site_.compute.synchronize();
  const StateReader average = reader.scope(kAverageScope);
  load_saved_slots(average, site_.replica.store().layout(), values());
  load_saved_slots(average, site_.replica.store().state_layout(), state());
  if (average.any()) rule_.first_step = reader.has(kAverageFrom) ? reader.integer(kAverageFrom) : 0;
}

}  // namespace lockstep::trainer
