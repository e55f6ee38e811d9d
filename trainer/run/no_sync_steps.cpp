#include "trainer/run/no_sync_steps.h"

namespace lockstep::trainer {

void NoSyncSteps::before(std::int64_t step, StepEngine& engine, Stream& compute) {
  if (from_ < 0 || step < from_) return;
  const bool sends = (step - from_) / kUnsentTurn % 2 == 0;
  if (!sends && model_.entries.empty()) {
    compute.synchronize();
    StateWriter writer(model_);
    engine.save(writer);
    engine.save_own(writer);  // the optimizer shard
  }
  engine.set_sending(sends);
}

void NoSyncSteps::end(StepEngine& engine) {
  engine.set_sending(true);
  if (model_.entries.empty()) return;
  engine.load(StateReader(model_));
  model_.entries.clear();
  from_ = -1;
}

}  // namespace lockstep::trainer
