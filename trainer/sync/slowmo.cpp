// Slow momentum: replicas average as in local SGD, and the delta of their mean is a pseudo-gradient with
// momentum. With s the start, m the mean and r the learning rate: u = beta u + (s - m) / r, and all continue
// from s - alpha r u. Wang et al., "SlowMo", ICLR 2020. With beta 0 and alpha 1 this is local SGD.
#include "core/vector/vector.h"
#include "trainer/sync/delta_mean.h"
#include "trainer/sync/local_steps.h"
#include "trainer/sync/model_copy.h"
#include "trainer/sync/rows.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kSlowMoSettings[] = {
    {"beta", SettingType::real, "0.5", "slow momentum factor, applied at each synchronisation", "[0,1)"},
    {"alpha", SettingType::real, "1", "slow (outer) learning rate", "(0,inf)"},
};

class SlowMo final : public LocalSteps {
 public:
  SlowMo(const Options& options, const SyncContext& site)
      : LocalSteps(site, site.options.sync.period),
        beta_(static_cast<float>(options.real("beta"))),
        alpha_(static_cast<float>(options.real("alpha"))),
        deltas_(site, mean()),
        start_(site, "start"),
        momentum_(make_values(site)),
        last_rate_(make_array(site.step.replica.device(), Dtype::f32, 1)) {}

  void begin(const comm::StepNumbers& numbers) override {
    LocalSteps::begin(numbers);
    start_.begin();
  }
  /// A skipped synchronisation was enqueued like any other, so `rate_` must be restored.
  void skipped() override {
    LocalSteps::skipped();
    copy_to_host(last_rate_.span, &rate_);
  }

  [[nodiscard]] std::string text() const override { return deltas_.optimizer_text(); }
  void save(StateWriter& writer) const override { save_at_rate(writer, rate_); }
  std::int64_t save_alone(StateWriter& writer, std::int64_t steps) const override {
    float applied_rate = 0;
    copy_to_host(last_rate_.span, &applied_rate);
    save_at_rate(writer, applied_rate);
    return steps;
  }

  void load(const StateReader& reader) override {
    start_.load(reader);
    if (!start_.any()) return;
    load_slots(reader.scope("momentum"), site().step.replica.store().layout(), momentum_.span);
    rate_ = static_cast<float>(reader.real("rate"));
    copy_from_host(&rate_, last_rate_.span);
  }

 private:
  void save_at_rate(StateWriter& writer, float rate) const {
    if (!start_.any()) return;
    start_.save(writer);
    StateWriter momentum = writer.scope("momentum");
    save_slots(momentum, site().step.replica.store().layout(), momentum_.span);
    writer.real("rate", static_cast<double>(rate));
  }

  bool meet(const comm::StepNumbers& numbers) override {
    deltas_.average_model(start_.span(), numbers.step);
    const bool averaged = deltas_.average_optimizer(numbers.step);
    follow(rate_ > 0 ? beta_ * numbers.rate / rate_ : 0);
    rate_ = numbers.rate;
    take({&site().agreement.scalars()->rate, 1, Dtype::f32, last_rate_.span.device}, last_rate_.span);
    return averaged && site().model.ema().values().count == 0;
  }

  /// momentum = keep * momentum + start - mean; start = values = start - alpha * momentum.
  void follow(float keep) {
    Stream& compute = site().step.compute;
    const FlatSpan next = mean().work_space(values().count);
    vector::cast(start_.span(), next, compute);
    vector::axpy(-1, values(), next, compute);
    vector::axpy(keep, momentum_.span, next, compute);
    take(next, momentum_.span);
    vector::scale(-alpha_, next, compute);
    vector::add(start_.span(), next, compute);
    take(next, start_.span());
    take(next, values());
    site().step.replica.refresh_working(values(), compute);
  }

  /// Does nothing if the step saw NaN or Inf.
  void take(FlatSpan from, FlatSpan to) {
    site().step.kernels.mix(to, from, 0, site().agreement.scalars(), site().step.compute);
  }

  float beta_, alpha_;
  DeltaMean deltas_;
  ModelCopy start_;      ///< the model after the last synchronisation
  FlatArray momentum_;   ///< r u, which avoids dividing by a learning rate of 0
  FlatArray last_rate_;  ///< the learning rate at the last synchronisation; 0: none yet
  float rate_ = 0;       ///< the same, on the host, as soon as one is enqueued
};

SyncTraits describe_slowmo(const SyncRequest& request) {
  return averaging_traits(request, 1 + request.optimizer_buffers, true);
}

}  // namespace

const SyncRegistry::Row kSlowMo{
    "slowmo",        "SlowMo: local_sgd with a slow (outer) momentum step after each averaging",
    kSlowMoSettings, make_rule<SlowMo>,
    nullptr,         {.describe = describe_slowmo, .period = 12}};

}  // namespace lockstep::trainer
