// Local SGD: every replica takes `period` steps by itself, then all continue from their mean. Stich, "Local
// SGD Converges Fast and Communicates Little", ICLR 2019. With period 1 and an optimizer that is linear in
// its gradients (sgd without clipping) this is bulk-synchronous training.
#include <string>
#include <vector>

#include "core/vector/vector.h"
#include "trainer/sync/local_steps.h"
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
      : LocalSteps(site, site.options.sync.period), momentum_(options.text("momentum")) {}

 private:
  bool meet(const comm::StepNumbers& /*numbers*/) override {
    mean().average_model();
    const std::vector<FlatSpan> state_buffers = site().model.state_buffers();
    if (momentum_ == "average") {
      mean().average_optimizer();
    } else if (momentum_ == "reset" && !state_buffers.empty()) {
      reset(state_buffers.front());
    }
    const bool all = momentum_ == "average" || (momentum_ == "reset" && state_buffers.size() < 2);
    return (all || state_buffers.empty()) && site().model.ema().values().count == 0;
  }

  /// Unless a number was not finite.
  void reset(FlatSpan memory) {
    const FlatSpan zeros = mean().work_space(memory.count);
    vector::fill(zeros, 0, site().step.compute);
    site().step.kernels.mix(memory, zeros, 0, site().agreement.scalars(), site().step.compute);
  }

  std::string momentum_;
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
