#include "models/graph/plan.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "core/error.h"

namespace lockstep::models {
namespace {

/// Per value: a parameter lies before it, so its gradient leads somewhere.
std::vector<bool> values_with_parameters(const Graph& graph, const Units& units) {
  std::vector<bool> result(graph.values().size(), false);
  for (const Unit& unit : units.units) {
    const bool any = std::ranges::any_of(unit.inputs, [&](int input) { return result[at(input)]; });
    result[at(unit.output)] = any || !unit.parameters.empty();
  }
  return result;
}

void check_all_trained(const Graph& graph, const std::vector<bool>& written) {
  for (std::size_t i = 0; i < written.size(); ++i) {
    if (!written[i]) {
      throw Error(Fault::config,
                  fmt::format("parameter '{}' does not influence the loss", graph.parameters()[i].name),
                  "remove the layer, or connect it to the model's output");
    }
  }
}

/// Notes that backward of `unit` writes its slots, and whether they held something before.
void claim_parameters(const Unit& unit, std::vector<bool>& written, BackwardStep& step) {
  step.adds_parameters = std::ranges::any_of(unit.parameters, [&](int p) { return written[at(p)]; });
  for (int p : unit.parameters) {
    if (step.adds_parameters && !written[at(p)]) step.cleared.push_back(p);
    written[at(p)] = true;
  }
}

}  // namespace

std::vector<BackwardStep> plan_backward(const Graph& graph, const Units& units) {
  const auto leads_somewhere = values_with_parameters(graph, units);
  std::vector<BackwardStep> steps(units.units.size());
  std::vector<bool> has_gradient(graph.values().size(), false);
  std::vector<bool> written(graph.parameters().size(), false);
  for (const GraphHead& head : graph.heads()) has_gradient[at(head.loss)] = true;
  for (std::size_t u = steps.size(); u-- > 0;) {
    const Unit& unit = units.units[u];
    BackwardStep& step = steps[u];
    step.inputs.resize(unit.inputs.size());
    step.runs = has_gradient[at(unit.output)] && leads_somewhere[at(unit.output)];
    if (!step.runs) continue;
    for (std::size_t i = 0; i < unit.inputs.size(); ++i) {
      const auto input = at(unit.inputs[i]);
      step.inputs[i] = {leads_somewhere[input], has_gradient[input]};
      has_gradient[input] = true;
    }
    claim_parameters(unit, written, step);
  }
  check_all_trained(graph, written);
  return steps;
}

namespace {

Role role_of(const ParameterSpec& parameter) {
  if (parameter.init.fixed) return Role::fixed;
  return parameter.frozen ? Role::frozen : Role::trainable;
}

/// Storage order of every parameter, as its kernels want it.
std::vector<StorageOrderPtr> storage_of_parameters(const Graph& graph, const Units& units) {
  std::vector<StorageOrderPtr> storage(graph.parameters().size());
  std::vector<bool> known(graph.parameters().size(), false);
  const auto name = [](const StorageOrderPtr& order) { return order ? order->name() : std::string("dense"); };
  for (const Unit& unit : units.units) {
    auto wanted = unit.kernel->parameter_storage();
    wanted.resize(unit.parameters.size());
    for (std::size_t i = 0; i < wanted.size(); ++i) {
      const auto p = at(unit.parameters[i]);
      if (known[p] && name(storage[p]) != name(wanted[i])) {
        throw Error(Fault::internal,
                    fmt::format("tied parameter '{}' has conflicting memory layouts {} and {}",
                                graph.parameters()[p].name, name(storage[p]), name(wanted[i])));
      }
      known[p] = true;
      storage[p] = wanted[i];
    }
  }
  return storage;
}

}  // namespace

SlotPlan plan_slots(const Graph& graph, const Units& units) {
  const auto storage = storage_of_parameters(graph, units);
  SlotPlan plan;
  plan.slot_of_parameter.assign(graph.parameters().size(), -1);
  plan.ready.assign(units.units.size(), 0);
  // Backward runs from the last unit to the first; a slot completes at its first unit, its last writer.
  std::vector<std::size_t> completes(graph.parameters().size(), 0);
  for (std::size_t u = units.units.size(); u-- > 0;) {
    for (int p : units.units[u].parameters) completes[at(p)] = u;
  }
  std::vector<SlotSpec> slots;
  int trainable = 0;
  for (std::size_t u = units.units.size(); u-- > 0;) {
    for (int p : units.units[u].parameters) {
      if (completes[at(p)] != u || plan.slot_of_parameter[at(p)] >= 0) continue;
      const ParameterSpec& parameter = graph.parameters()[at(p)];
      plan.slot_of_parameter[at(p)] = static_cast<int>(slots.size());
      slots.push_back({parameter.name, parameter.shape, storage[at(p)], parameter.decays, parameter.matrices,
                       1, role_of(parameter)});
      if (parameter.trains()) ++trainable;
    }
    plan.ready[u] = trainable;
  }
  plan.parameters = SlotLayout(std::move(slots));
  std::vector<SlotSpec> states;
  for (const ParameterSpec& state : graph.states())
    states.push_back({state.name, state.shape, {}, state.decays});
  plan.states = SlotLayout(std::move(states));
  return plan;
}

}  // namespace lockstep::models
