#include "analysis/doctor/step.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <functional>
#include <utility>

#include "analysis/bench/bench_rig.h"
#include "analysis/doctor/gpus.h"
#include "models/versions.h"
#include "trainer/external/torch_model.h"
#include "trainer/optim/optimizer.h"
#include "trainer/setup/parts.h"

namespace lockstep::doctor {
namespace {

/// All operations are smooth: at a ReLU, a rounding error could switch a gradient on or off.
models::Graph trial_graph(bool convolves) {
  models::GraphBuilder builder(16);
  const auto weight = models::Init::normal(0.05F);
  int x = builder.input({8, 8, 8}, Dtype::f32);
  if (convolves) {
    x = builder.conv2d(x, "conv", {.out_channels = 16, .padding = {1, 1}, .bias = false}, weight);
    x = builder.batch_norm(x, "norm", {});
  }
  x = builder.apply(models::Flatten{}, {x}, "flatten");
  x = builder.linear(x, "hidden", {.out_features = 64}, weight);
  x = builder.apply(models::Gelu{}, {x}, "gelu");
  builder.predict(builder.linear(x, "output", {.out_features = 16}, weight));
  builder.loss(models::SoftmaxCrossEntropy{});
  return std::move(builder).finish();
}

std::vector<float> trial_weights(const models::Graph& graph, const ParameterStore& store) {
  std::vector<float> weights;
  for (const models::ParameterSpec& parameter : graph.parameters()) {
    const std::vector<float> values = store.read(parameter.name);
    weights.insert(weights.end(), values.begin(), values.end());
  }
  return weights;
}

void apply_sgd(ParameterStore& store, Stream& stream) {
  const auto optimizer = trainer::optimizers().create(
      "sgd", Options::of(trainer::optimizers().row("sgd").settings), store.layout(), store.device());
  optimizer->allocate_state(trainer::whole_of(store.layout()));
  const StepScalars step{.rate = 1};
  const FlatArray scalars = make_array(store.device(), Dtype::u8, sizeof step);
  copy_from_host(&step, scalars.span);
  optimizer->step(store.values(), store.gradients(), static_cast<const StepScalars*>(scalars.span.data),
                  stream);
  stream.synchronize();
}

}  // namespace

std::vector<float> trial_update(const std::string& backend, const models::BackendOptions& options,
                                bool convolves) {
  const models::Graph graph = trial_graph(convolves);
  std::vector<float> change;
  const auto update = [&](ParameterStore& store, Stream& stream) {
    stream.synchronize();
    change = trial_weights(graph, store);
    apply_sgd(store, stream);
    std::ranges::transform(trial_weights(graph, store), change, change.begin(), std::minus());
  };
  const auto kernels = models::make_backend(backend, options);
  // Its constructor runs forward and backward.
  bench::Rig rig(graph, *kernels, {.compute = options.compute, .threads = options.threads, .update = update},
                 {.fuse = true, .reuse_memory = true});
  rig.enqueue_update();
  return change;
}

double update_error(const std::vector<float>& update, const std::vector<float>& reference) {
  double difference = 0, norm = 0;
  for (std::size_t i = 0; i < reference.size(); ++i) {
    difference += std::pow(static_cast<double>(update[i] - reference[i]), 2);
    norm += std::pow(static_cast<double>(reference[i]), 2);
  }
  return std::sqrt(difference / norm);
}

Finding assess_step(const std::vector<Answer<double>>& errors, const Places& places, double tolerance) {
  const auto passed = [&](const Answer<double>& each) {
    return each.error.empty() && each.facts <= tolerance;
  };
  const auto text = [](double error) {
    return fmt::format("a training step differs from the reference backend by {:.1e}", error);
  };
  const bool some_passed = std::ranges::any_of(errors, passed);  // otherwise no node is to blame
  Finding found{.value = text(std::ranges::max_element(errors, {}, &Answer<double>::facts)->facts),
                .limit = fmt::format("a relative error of at most {:.0e}", tolerance)};
  for (int rank = 0; rank < places.ranks(); ++rank) {
    const Answer<double>& answer = errors[static_cast<std::size_t>(rank)];
    if (passed(answer)) continue;
    found.details.push_back(places.name(rank) + ": " +
                            (answer.error.empty() ? text(answer.facts) : answer.error));
    if (some_passed && !answer.late) found.avoid.push_back(places.host(rank));
    const State state = answer.late ? State::note : State::bad;
    if (state <= found.state) continue;
    found.state = state;
    found.value = found.details.back();
    found.cure =
        some_passed ? "exclude this node and report it to the administrators"
                    : "check train.precision, the driver, and the libraries that `lockstep --version` prints";
    if (answer.late) found.cure = "libraries may load slowly on their first use: run the check again";
  }
  return found;
}

Finding check_step(Job& job) {
  models::ModuleOptions module = trainer::module_options(job.config, own_device(job), 1, false);
  models::BackendOptions& options = module.backend_options;
  options.tune = options.fp8 = false;  // fp8 rounds too coarsely to tell right from wrong
  // PyTorch has its own convolutions and mixed precision, which may work where ours are unavailable.
  const bool builtin = trainer::workload_of(job.config)->needs().builtin_kernels;
  if (!builtin) options.compute = Dtype::f32;
  // Without cuDNN, the loader check reports a config whose own model needs it.
  const bool convolves = builtin && !(module.backend == "cuda" && models::lacks_cudnn());
  const auto errors = ask(job, CheckScope::ranks, [backend = module.backend, options, convolves] {
    return update_error(trial_update(backend, options, convolves), trial_update("reference", {}, convolves));
  });
  return assess_step(errors, job.places,
                     options.compute == Dtype::f32 && !options.tf32 ? kStepErrorF32 : kStepErrorMixed);
}

}  // namespace lockstep::doctor
