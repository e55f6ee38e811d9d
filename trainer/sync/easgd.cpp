// Elastic averaging: replicas are tied to a common centre z by a spring. When they meet, each goes a share of
// the way to it, x = x - a (x - z), and it goes as much to them, z = z + a * sum of (x - z): their total
// stays what it was. Zhang et al., "Deep Learning with Elastic Averaging SGD", NeurIPS 2015.
#include "core/vector/vector.h"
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
        centre_(site, "centre"),
        mean_(make_values(site)) {}

  void begin(const comm::StepNumbers& numbers) override {
    LocalSteps::begin(numbers);
    centre_.begin();
  }
  void save(StateWriter& writer) const override { centre_.save(writer); }
  void load(const StateReader& reader) override { centre_.load(reader); }

 private:
  bool meet(const comm::StepNumbers& /*numbers*/) override {
    Stream& compute = site().step.compute;
    const float a = beta_ / static_cast<float>(site().step.collectives.size());
    vector::cast(values(), mean_.span, compute);
    mean().average(mean_.span);
    site().step.kernels.mix(values(), centre_.span(), 1 - a, site().agreement.scalars(), compute);
    site().step.kernels.mix(centre_.span(), mean_.span, 1 - beta_, site().agreement.scalars(), compute);
    site().step.replica.refresh_working(values(), compute);
    return false;
  }

  float beta_;
  ModelCopy centre_;
  FlatArray mean_;
};

SyncTraits describe_easgd(const SyncRequest& request) { return averaging_traits(request, 1, false); }

}  // namespace

const SyncRegistry::Row kEasgd{
    "easgd",
    "elastic averaging SGD: every sync.period steps the replicas and a centre model move towards each other",
    kEasgdSettings,
    make_rule<Easgd>,
    nullptr,
    {.describe = describe_easgd, .period = 10}};

}  // namespace lockstep::trainer
