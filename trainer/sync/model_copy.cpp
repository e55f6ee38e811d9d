#include "trainer/sync/model_copy.h"

#include "core/vector/vector.h"

namespace lockstep::trainer {

FlatArray make_values(const SyncContext& site) {
  return make_array(site.step.replica.device(), Dtype::f32, site.step.replica.store().values().count);
}

void ModelCopy::begin() {
  if (any()) return;
  values_ = make_values(site_);
  vector::cast(site_.step.replica.store().values(), values_.span, site_.step.compute);
}

void ModelCopy::save(StateWriter& writer) const {
  if (!any()) return;
  StateWriter slots = writer.scope(name_);
  save_slots(slots, site_.step.replica.store().layout(), values_.span);
}

void ModelCopy::load(const StateReader& reader) {
  values_ = {};
  if (!reader.scope(name_).any()) return;
  values_ = make_values(site_);
  load_slots(reader.scope(name_), site_.step.replica.store().layout(), values_.span);
}

void ModelCopy::load_or_begin(const StateReader& reader) {
  if (reader.scope(name_).any()) load(reader);
  begin();
}

}  // namespace lockstep::trainer
