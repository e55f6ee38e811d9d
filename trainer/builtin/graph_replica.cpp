#include "trainer/builtin/graph_replica.h"

#include "trainer/builtin/data_sets.h"
#include "trainer/builtin/mean_teacher.h"

namespace lockstep::trainer {

namespace {

models::Task task_of(const data::LoaderSpec& spec) {
  return {.input = spec.input,
          .input_dtype = spec.input_dtype,
          .target = spec.target,
          .classes = spec.classes,
          .boxes = spec.boxes};
}

}  // namespace

std::unique_ptr<models::Model> configured_model(const Config& config) {
  const std::string name = config.part_name("model");
  if (name == "torch")
    throw Error(Fault::config, "this command supports only the built-in models, not model 'torch'",
                "to time a step, run `lockstep train CONFIG --steps 30`");
  if (name == "external")
    throw Error(Fault::config, "model 'external' exists only in the program that passes it to liblockstep",
                "run that program; of the commands, only export and report work with its runs");
  return models::models().create(name, config.part("model"));
}

models::Graph graph_of(const Config& config, const data::LoaderSpec& samples,
                       const models::ModuleOptions& options) {
  const auto model = configured_model(config);
  const auto choice = models::losses().create(config.part_name("loss"), loss_settings(config));
  const models::OpSpec loss = choice->spec();
  models::Graph graph =
      models::build_graph(*model, task_of(samples), options.microbatch, &loss,
                          options.training ? choice->auxiliary() : models::AuxiliaryLosses{});
  graph.freeze_if(options.frozen);
  return graph;
}

std::unique_ptr<models::GraphModule> make_graph_module(const Config& config, const data::LoaderSpec& samples,
                                                       const models::ModuleOptions& options) {
  const std::string name = config.part_name("model");
  const bool recompute = config.section("model").text("recompute") == "blocks";
  models::Graph graph = graph_of(config, samples, options);
  if (options.training && uses_pseudo_labels(config))
    return std::make_unique<MeanTeacherModule>(name, std::move(graph), options, recompute,
                                               configured_model(config), config.part("loss"));
  return std::make_unique<models::GraphModule>(name, std::move(graph), options, recompute,
                                               configured_model(config));
}

GraphReplica plan_model(const Config& config, const data::LoaderSpec& samples, std::int64_t microbatch,
                        int ranks) {
  return {config, samples, planning_options(config, microbatch, ranks)};
}

}  // namespace lockstep::trainer
