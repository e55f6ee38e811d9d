// Builds the model that a config names, for the samples of a built-in dataset.
#pragma once

#include <memory>

#include "data/loader/loader.h"
#include "models/graph/graph_module.h"
#include "models/zoo/model.h"
#include "trainer/setup/parts.h"

namespace lockstep::trainer {

/// Throws Fault::config unless the config names a built-in model with valid settings.
[[nodiscard]] std::unique_ptr<models::Model> configured_model(const Config& config);

/// The model's graph, with its loss and its frozen parameters. Throws Fault::config if it does not fit the
/// samples.
[[nodiscard]] models::Graph graph_of(const Config& config, const data::LoaderSpec& samples,
                                     const models::ModuleOptions& options);

[[nodiscard]] std::unique_ptr<models::GraphModule> make_graph_module(const Config& config,
                                                                     const data::LoaderSpec& samples,
                                                                     const models::ModuleOptions& options);

/// A replica of a built-in model, for the commands that inspect its graph.
class GraphReplica : public Replica {
 public:
  GraphReplica(const Config& config, const data::LoaderSpec& samples, const models::ModuleOptions& options)
      : Replica(make_graph_module(config, samples, options), options) {}

  [[nodiscard]] models::Executor& executor() const noexcept {
    return static_cast<models::GraphModule&>(module()).executor();
  }
  [[nodiscard]] const models::Graph& graph() const noexcept { return executor().graph(); }
  [[nodiscard]] const models::WeightConventions& model() const { return module().weight_conventions(); }
};

/// The model with planning_options().
[[nodiscard]] GraphReplica plan_model(const Config& config, const data::LoaderSpec& samples,
                                      std::int64_t microbatch, int ranks = 1);

}  // namespace lockstep::trainer
