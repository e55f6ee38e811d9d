#include "trainer/builtin/configured_workload.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>

#include "trainer/builtin/generated_data.h"
#include "trainer/builtin/graph_replica.h"
#include "trainer/builtin/training_data.h"
#include "trainer/metric/criterion.h"
#include "trainer/setup/evaluation_settings.h"
#include "trainer/setup/parts.h"
#include "trainer/weights/weights.h"

namespace lockstep::trainer {

namespace {

/// ModelProfile::ready. A shared parameter waits for the first layer that uses it.
std::map<std::string, double> gradient_ready(const models::Executor& executor) {
  const std::vector<models::NodeReport> kernels = executor.report();
  std::map<std::string, double> done_after;  // by kernel
  double done = 0;
  for (auto kernel = kernels.rbegin(); kernel != kernels.rend(); ++kernel) {
    done += kernel->work.backward_flops + (kernel->repeated ? kernel->work.forward_flops : 0);
    done_after[kernel->name] = done;
  }
  std::map<std::string, double> ready;
  double after = done;
  for (const models::Node& node : executor.graph().nodes()) {
    if (const auto kernel = done_after.find(node.name); kernel != done_after.end()) after = kernel->second;
    for (const int parameter : node.parameters) {
      double& latest = ready[executor.graph().parameters()[static_cast<std::size_t>(parameter)].name];
      latest = std::max(latest, done > 0 ? after / done : 1);
    }
  }
  return ready;
}

}  // namespace

std::string memory_text(double bytes) {
  constexpr std::array kUnits{"B", "KiB", "MiB", "GiB"};
  std::size_t unit = 0;
  for (; bytes >= 1024 && unit + 1 < kUnits.size(); ++unit) bytes /= 1024;
  return fmt::format("{:.{}f} {}", bytes, unit == 0 ? 0 : 1, kUnits.at(unit));
}

std::map<std::string, std::string> ConfiguredWorkload::recipe() const {
  return {{"loss", set_by_user(config_, "loss") ? config_.part_name("loss") : "of the model"},
          {"split", with_origin(evaluation_data().spec().name,
                                set_by_user(config_, "eval.split") || set_by_user(config_, "eval.files"))}};
}

ModelNeeds ConfiguredWorkload::needs() const {
  return {.builtin_kernels = true, .cudnn = config_.part_name("model") != "mlp", .data_files = true};
}

std::vector<Error> ConfiguredWorkload::check(const RunPlan& plan, int ranks) const {
  if (!file_to_generate(config_).empty()) return {};
  const TrainingData data(config_, *this);
  if (evaluates(config_)) static_cast<void>(open_evaluation_set(config_, *data.dataset()));
  const BatchPlan batches = plan_of(config_, data.source(), 0, ranks, plan.batch);
  const Replica planned =
      make_replica(data.inputs(), planning_options(config_, batches.microbatch, ranks), {});
  if (evaluates(config_))
    plan_criterion(config_, plan_evaluation(planned, data.source().spec(),
                                            evaluation_options(config_, batches.microbatch)));
  return model_conflicts(config_, plan, planned.spec().parameters, ranks);
}

Replica ConfiguredWorkload::make_replica(const ModelInputs& inputs, const models::ModuleOptions& options,
                                         const TrainedWeights& weights) const {
  Replica replica(make_graph_module(config_, *inputs.samples, options), options);
  if (weights.file.empty()) return replica;
  const Messages notes =
      load_trained_weights(config_, weights.file, replica.module().weight_conventions(), replica.store());
  if (weights.note) std::ranges::for_each(notes, weights.note);
  return replica;
}

ModelProfile ConfiguredWorkload::profile(const Replica& planned) const {
  const models::Executor& executor = dynamic_cast<models::GraphModule&>(planned.module()).executor();
  ModelProfile profile{.activation_bytes = static_cast<double>(executor.arena_bytes()),
                       .ready = gradient_ready(executor),
                       .table = fmt::format("{:<34} {:<26} {:<20} {:>12} {:>10} {:>10}\n", "operation",
                                            "kind", "output", "parameters", "MFLOP fwd", "activation")};
  int repeated = 0;
  for (const models::NodeReport& node : executor.report()) {
    profile.forward_flops += node.work.forward_flops;
    profile.backward_flops += node.work.backward_flops;
    profile.recomputed_flops += node.repeated ? node.work.forward_flops : 0;
    repeated += node.repeated ? 1 : 0;
    profile.table += fmt::format("{:<34} {:<26} {:<20} {:>12} {:>10.2f} {:>10}\n", node.name, node.op,
                                 node.output.text(), node.parameters, node.work.forward_flops * 1e-6,
                                 memory_text(static_cast<double>(node.activation_bytes)));
  }
  if (repeated > 0)
    profile.recomputed =
        fmt::format("recomputed   {} of {} kernels, {:.3f} GFLOP extra (activation checkpointing)\n",
                    repeated, executor.kernels(), profile.recomputed_flops * 1e-9);
  return profile;
}

}  // namespace lockstep::trainer
