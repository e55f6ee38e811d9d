// Elastic averaging: each synchronisation pulls the replicas and a centre model z towards each other,
// x = x - a (x - z) and z = z + a * sum of (x - z), which preserves their total. Zhang et al., "Deep Learning
// with Elastic Averaging SGD", NeurIPS 2015.
//
// With compression, ranks track the replica mean from the deltas of their local steps. Error feedback on
// x - z itself would accumulate the same distance in every synchronisation, and the centre would overshoot.
#include "core/vector/vector.h"
#include "trainer/sync/delta_mean.h"
#include "trainer/sync/local_steps.h"
#include "trainer/sync/model_copy.h"
#include "trainer/sync/rows.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kEasgdSettings[] = {
    {"beta", SettingType::real, "0.9",
     "moving rate of the centre model towards the replica mean; each replica moves towards the centre by "
     "beta / ranks",
     "[0,1]"},
};

class Easgd final : public LocalSteps {
 public:
  Easgd(const Options& options, const SyncContext& site)
      : LocalSteps(site, site.options.sync.period),
        beta_(static_cast<float>(options.real("beta"))),
        deltas_(site, mean()),
        centre_(site, "centre"),
        mean_(site, "mean"),
        start_(site, "start") {}

  void begin(const comm::StepNumbers& numbers) override {
    LocalSteps::begin(numbers);
    centre_.begin();
    mean_.begin();
    if (deltas_.compressed()) start_.begin();
  }
  void average_replicas() override {
    LocalSteps::average_replicas();
    mean().average(start_.span());
  }
  void save(StateWriter& writer) const override {
    centre_.save(writer);
    if (!deltas_.compressed()) return;
    mean_.save(writer);
    start_.save(writer);
  }
  std::int64_t save_alone(StateWriter& writer, std::int64_t steps) const override {
    centre_.save(writer);
    return steps;
  }
  void load(const StateReader& reader) override {
    centre_.load(reader);
    if (!deltas_.compressed()) return;
    mean_.load_or_begin(reader);
    start_.load_or_begin(reader);
  }

 private:
  bool meet(const comm::StepNumbers& numbers) override {
    Stream& compute = site().step.compute;
    const float a = beta_ / static_cast<float>(site().step.collectives.size());
    if (deltas_.compressed()) {
      deltas_.advance(start_.span(), mean_.span(), mean_.span(), numbers.step);
      const FlatSpan centre = mean().work_space(values().count);
      vector::cast(centre_.span(), centre, compute);
      pull_together(a);
      mix(mean_.span(), centre, 1 - a);
      mix(start_.span(), values(), 0);
    } else {
      vector::cast(values(), mean_.span(), compute);
      mean().average(mean_.span());
      pull_together(a);
    }
    site().step.replica.refresh_working(values(), compute);
    return false;
  }

  void pull_together(float a) {
    mix(values(), centre_.span(), 1 - a);
    mix(centre_.span(), mean_.span(), 1 - beta_);
  }
  void mix(FlatSpan array, FlatSpan other, float keep) {
    site().step.kernels.mix(array, other, keep, site().agreement.scalars(), site().step.compute);
  }

  float beta_;
  DeltaMean deltas_;
  ModelCopy centre_;
  ModelCopy mean_;   ///< of the replicas; scratch unless deltas are compressed
  ModelCopy start_;  ///< with compression: this replica after the last synchronisation
};

SyncTraits describe_easgd(const SyncRequest& request) {
  SyncTraits traits = averaging_traits(request, 1, false);
  traits.joins_shards = !traits.local();  // each replica stays near the optimum of its own shard
  return traits;
}

}  // namespace

const SyncRegistry::Row kEasgd{
    "easgd",
    "elastic averaging SGD: every sync.period steps the replicas and a centre model move towards each other",
    kEasgdSettings,
    make_rule<Easgd>,
    nullptr,
    {.describe = describe_easgd, .period = 10}};

}  // namespace lockstep::trainer
