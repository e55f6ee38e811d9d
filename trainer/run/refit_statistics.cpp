#include "trainer/run/refit_statistics.h"

#include <algorithm>
#include <cmath>
#include <functional>
#include <vector>

namespace lockstep::trainer {
namespace {

/// Running statistics with the usual momentum of 0.1 are as noisy as a mean over 19 batches. Large batches
/// need fewer.
constexpr std::int64_t kRefitSteps = 20, kRefitSamples = 4096;

}  // namespace

bool EmaRefit::due(bool stopping) const {
  constexpr std::int64_t kRarely = 100;  // steps; a refit takes as long as at most seven steps
  const Progress& progress = run_.progress;
  if (run_.engine->ema().state().count == 0) return false;
  if (refitted_ == progress.done && run_.engine->keeps_one_model()) return false;
  const bool evaluated = progress.done >= run_.plan.steps || progress.due(run_.evaluate_every);
  return evaluated || (!stopping && progress.done - refitted_ >= kRarely);
}

bool EmaRefit::run() {
  const MovingAverage& ema = run_.engine->ema();
  Replica& replica = run_.replica;
  Stream& compute = *run_.compute;
  const BatchPlan& plan = run_.plan;
  const std::int64_t done = run_.progress.done;
  const std::int64_t steps = std::min({done, kRefitSteps, (kRefitSamples + plan.global - 1) / plan.global});
  const FlatArray measured = make_array(replica.device(), Dtype::f32, ema.state().count);
  models::Pass pass = replica.pass(models::Mode::train, ema.values());
  pass.statistics = measured.span;
  pass.losses_only = false;
  std::vector<float> values(static_cast<std::size_t>(measured.span.count));
  std::vector<double> sums(values.size() + 1);  // the last one counts microbatches
  replica.refresh_working(ema.values(), compute);
  run_.loader->seek(done - steps);
  for (std::int64_t j = 0; j < steps * plan.shard.count; ++j) {
    const Microbatch& batch = run_.loader->next();
    pass.first_sample = batch.first_position;
    replica.module().feed(batch, compute);
    replica.module().forward(pass, compute);
    compute.synchronize();
    copy_to_host(measured.span, values.data());
    if (!std::ranges::all_of(values, [](float value) { return std::isfinite(value); })) continue;
    std::ranges::transform(values, sums, sums.begin(), std::plus<double>());
    ++sums.back();
  }
  replica.refresh_working(replica.store().values(), compute);
  run_.control.sum(sums);
  if (replica.spec().defers_failures && run_.control.first_error(replica.module().failure())) return false;
  if (sums.back() > 0) {
    for (std::size_t i = 0; i < values.size(); ++i) values[i] = static_cast<float>(sums[i] / sums.back());
    copy_from_host(values.data(), ema.state());
  }
  refitted_ = done;
  // Replace a rescue checkpoint of this step by one with these statistics.
  if (run_.progress.rescued && run_.progress.saved == done) run_.progress.saved = -1;
  return true;
}

}  // namespace lockstep::trainer
