// Local SGD: every replica takes `period` local steps, then all continue from their mean. Stich, "Local
// SGD Converges Fast and Communicates Little", ICLR 2019. With period 1 and an optimizer that is linear in
// its gradients (sgd without clipping) this is bulk-synchronous training.
#include <string>
#include <vector>

#include "core/vector/vector.h"
#include "trainer/sync/delta_mean.h"
#include "trainer/sync/local_steps.h"
#include "trainer/sync/model_copy.h"
#include "trainer/sync/rows.h"

namespace lockstep::trainer {

namespace {

constexpr Setting kSettings[] = {
    {"momentum", SettingType::text, "average",
     "optimizer state when replicas are averaged; average: average it too (each buffer adds the model's size "
     "to the traffic); keep: leave it local; reset: zero the first moment",
     "average|keep|reset"},
};

class LocalSgd final : public LocalSteps {
 public:
  LocalSgd(const Options& options, const SyncContext& site)
      : LocalSteps(site, site.options.sync.period),
        momentum_(options.text("momentum")),
        deltas_(site, mean()),
        start_(site, "start") {}

  void begin(const comm::StepNumbers& numbers) override {
    LocalSteps::begin(numbers);
    if (deltas_.compressed()) start_.begin();
  }
  [[nodiscard]] std::string text() const override {
    return momentum_ == "average" ? deltas_.optimizer_text() : "";
  }
  void save(StateWriter& writer) const override { start_.save(writer); }
  void load(const StateReader& reader) override {
    if (deltas_.compressed()) start_.load_or_begin(reader);
  }

 private:
  bool meet(const comm::StepNumbers& numbers) override {
    deltas_.average_model(start_.span(), numbers.step);
    if (start_.any())
      site().step.kernels.mix(start_.span(), values(), 0, site().agreement.scalars(), site().step.compute);
    const std::vector<FlatSpan> state_buffers = site().model.state_buffers();
    const bool averaged = momentum_ == "average" && deltas_.average_optimizer(numbers.step);
    if (momentum_ == "reset" && !state_buffers.empty()) reset(state_buffers.front());
    const bool all = averaged || (momentum_ == "reset" && state_buffers.size() < 2);
    return (all || state_buffers.empty()) && site().model.ema().values().count == 0;
  }

  /// Does nothing if the step saw NaN or Inf.
  void reset(FlatSpan buffer) {
    const FlatSpan zeros = mean().work_space(buffer.count);
    vector::fill(zeros, 0, site().step.compute);
    site().step.kernels.mix(buffer, zeros, 0, site().agreement.scalars(), site().step.compute);
  }

  std::string momentum_;
  DeltaMean deltas_;
  ModelCopy start_;  ///< with compression: the model after the last synchronisation
};

SyncTraits describe_local_sgd(const SyncRequest& request) {
  const bool buffers = request.settings.text("momentum") == "average";
  return averaging_traits(request, 1 + (buffers ? request.optimizer_buffers : 0), true);
}

}  // namespace

const SyncRegistry::Row kLocalSgd{
    "local_sgd", "local SGD: replicas train locally and average their parameters every sync.period steps",
    kSettings,   make_rule<LocalSgd>,
    nullptr,     {.describe = describe_local_sgd, .period = 8}};

}  // namespace lockstep::trainer
