#include "trainer/step/replica.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "core/device/memory_report.h"
#include "core/error.h"
#include "core/vector/vector.h"

namespace lockstep::trainer {

namespace {

void check_module_spec(const models::ModuleSpec& spec, const models::ModuleOptions& options) {
  const auto require = [&](bool holds, const std::string& what, const char* hint) {
    if (!holds) throw Error(Fault::config, "module '" + spec.name + "' " + what, hint);
  };
  require(!spec.heads.empty(), "has no head", "add one to ModuleSpec::heads");
  for (const models::Head& head : spec.heads) {
    require(std::ranges::count(spec.heads, head.name, &models::Head::name) == 1,
            "has several heads named '" + head.name + "'", "give each head its own name");
    require(std::isfinite(head.weight), "has a non-finite weight for head '" + head.name + "'",
            "set Head::weight to a finite number");
  }
  require(!spec.counts_in_forward || spec.heads.size() == 1,
          "counts labels in forward, but has several heads", "override Module::count_labels() instead");
  require(spec.buffer_momenta.size() == spec.buffers.slots().size(), "does not have one momentum per buffer",
          "fill ModuleSpec::buffer_momenta");
  for (const Slot& slot : spec.parameters.slots())
    require(slot.role != Role::trainable || !options.frozen(slot.name),
            "trains '" + slot.name + "', which optimizer.rates freezes",
            "give it Role::frozen if ModuleOptions::frozen returns true");
}

}  // namespace

Replica::Replica(std::unique_ptr<models::Module> module, const models::ModuleOptions& options)
    : module_(std::move(module)),
      device_(options.backend_options.device),
      compute_(spec().reads_working_copy ? options.backend_options.compute : Dtype::f32),
      seed_(options.seed) {
  check_module_spec(spec(), options);
  if (options.plan_only) return;
  store_ = std::make_unique<ParameterStore>(spec().parameters, spec().buffers, device_, Memory(),
                                            options.backend_options.gradients);
  module_->initialise(seed_, *store_);
  if (compute_ == Dtype::f32) return;
  working_ = make_array_for(MemoryPurpose::weights, device(), compute_, store_->values().count);
  frozen_working_ = make_array_for(MemoryPurpose::weights, device(), compute_, store_->frozen().count);
}

void Replica::refresh_working(FlatSpan values, Stream& stream) {
  if (compute_ == Dtype::f32) return;
  vector::cast(values, working_.span, stream);
  if (std::exchange(frozen_version_, store_->frozen_version()) != store_->frozen_version())
    vector::cast(store_->frozen(), frozen_working_.span, stream);
}

models::Pass Replica::pass(models::Mode mode, FlatSpan values) const {
  models::Pass pass;
  pass.mode = mode;
  pass.values = values;
  pass.working = compute_ == Dtype::f32 ? values : working_.span;
  pass.frozen = store_->frozen();
  pass.frozen_working = compute_ == Dtype::f32 ? pass.frozen : frozen_working_.span;
  pass.gradients = store_->gradients();
  pass.state = store_->state();
  pass.losses_only = mode == models::Mode::train;  // nobody reads what training predicts
  pass.seed = seed_;
  return pass;
}

}  // namespace lockstep::trainer
