#include "trainer/step/replica.h"

#include <utility>

#include "core/vector/vector.h"
#include "models/graph/norm_check.h"
#include "trainer/optim/parameter_rates.h"

namespace lockstep::trainer {

models::Task task_of(const data::LoaderSpec& spec) {
  return {
      .input = spec.input, .input_dtype = spec.input_dtype, .target = spec.target, .classes = spec.classes};
}

models::Graph graph_of(const models::Model& model, const data::LoaderSpec& task,
                       const ReplicaOptions& options) {
  const models::OpSpec loss = models::losses().create(options.loss, options.loss_settings)->spec();
  models::Graph graph = models::build_graph(model, task_of(task), options.microbatch, &loss);
  for (std::size_t i = 0; i < graph.parameters().size(); ++i)
    if (freezes(options.rates, graph.parameters()[i].name)) graph.freeze(i);
  return graph;
}

Replica::Replica(const data::LoaderSpec& task, const ReplicaOptions& options)
    : model_(models::models().create(options.model, options.model_settings)),
      compute_(options.backend_options.compute),
      seed_(options.seed) {
  graph_ = graph_of(*model_, task, options);
  if (options.training) models::check_norms(graph_, options.backend_options.ranks);
  backend_ = models::make_backend(options.backend, options.backend_options);
  executor_ = models::make_executor(
      graph_, *backend_,
      {.training = options.training, .recompute = options.recompute, .plan_only = options.plan_only});
  if (options.plan_only) return;
  const SlotLayout layout = executor_->parameter_layout();
  store_ = std::make_unique<ParameterStore>(layout, executor_->state_layout(), device(), Memory(),
                                            options.backend_options.gradients);
  models::initialise(graph_, seed_, *store_);
  if (compute_ == Dtype::f32) return;
  working_ = make_array(device(), compute_, store_->values().count);
  frozen_working_ = make_array(device(), compute_, store_->frozen().count);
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
