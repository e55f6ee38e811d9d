// Joins a model, a task and a loss into one graph, and checks that they mean the same thing.
#include "models/zoo/model.h"

#include <spdlog/fmt/fmt.h>

#include "core/error.h"

namespace lockstep::models {
namespace {

void check_boxes(const Model& model, const Task& task) {
  if (model.predicts_boxes() == task.boxes) return;
  if (task.boxes)
    throw Error(Fault::config, "the dataset has boxes as targets, which this model does not predict",
                "set model.name to detector and loss.name to detection");
  throw Error(
      Fault::config,
      fmt::format("the model predicts boxes, but the dataset has targets of shape {}", task.target.text()),
      "use a dataset with boxes (see docs/guides/importing-data.md), or another model");
}

void add_losses(const Model& model, const Task& task, OpSpec loss, const AuxiliaryLosses& auxiliary,
                GraphBuilder& builder) {
  if (auto* box_loss = std::get_if<BoxLoss>(&loss)) box_loss->rows = task.target[0];
  builder.loss(loss);
  if (auxiliary.pseudo_labels > 0) {
    builder.predict(builder.prediction());
    builder.loss(loss, {kPseudoLabels, kPseudoLabels, auxiliary.pseudo_labels, "", true});
  }
  if (auxiliary.reconstruction > 0) {
    builder.predict(model.reconstruct(builder));
    builder.loss(MeanSquaredError{}, {"reconstruction", kInputTensor, auxiliary.reconstruction, "", true});
  }
}

void check_loss(const Task& task, const OpSpec& loss) {
  if (task.boxes != std::holds_alternative<BoxLoss>(loss))
    throw Error(Fault::config,
                fmt::format("loss '{}' cannot be used on a dataset {} boxes", op_name(loss),
                            task.boxes ? "with" : "without"),
                task.boxes ? "set loss.name to detection" : "set loss.name to softmax_cross_entropy or mse");
  if (task.boxes) return;
  const bool labels = std::holds_alternative<SoftmaxCrossEntropy>(loss);
  if (labels == (task.classes > 0)) return;
  throw Error(Fault::config,
              fmt::format("loss '{}' cannot be used on a dataset with {}", op_name(loss),
                          labels ? "regression targets" : fmt::format("{} classes", task.classes)),
              labels ? "set loss.name to mse or smooth_l1" : "set loss.name to softmax_cross_entropy");
}

void check_target(const Graph& graph, const Task& task) {
  const Shape& wanted = graph.values()[static_cast<std::size_t>(graph.target())].shape;
  if (wanted.count() == graph.microbatch() * task.target.count()) return;
  throw Error(
      Fault::config,
      fmt::format("the model expects {} target values per sample, but the dataset has targets of shape {}",
                  wanted.count() / graph.microbatch(), task.target.text()),
      "choose a model whose output has the targets' shape");
}

}  // namespace

int Model::reconstruct(GraphBuilder&) const {
  throw Error(Fault::config, "this model has no decoder", "set the weight of the reconstruction loss to 0");
}

Graph build_graph(const Model& model, const Task& task, std::int64_t microbatch, const OpSpec* loss,
                  const AuxiliaryLosses& auxiliary) {
  check_boxes(model, task);
  if (loss != nullptr) check_loss(task, *loss);
  GraphBuilder builder(microbatch);
  Task posed = task;
  posed.multi_label = loss != nullptr && std::holds_alternative<BinaryCrossEntropy>(*loss);
  model.build(builder, posed);
  if (loss != nullptr) add_losses(model, task, *loss, auxiliary, builder);
  Graph graph = std::move(builder).finish();
  if (loss != nullptr) check_target(graph, task);
  return graph;
}

}  // namespace lockstep::models
