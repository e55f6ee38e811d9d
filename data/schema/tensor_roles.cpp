#include "data/schema/tensor_roles.h"

#include <algorithm>
#include <vector>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

bool is_token_part(const SplitPart& part, const Options& settings) {
  const std::string given = settings.text("input");
  const auto is_tokens = [](const StoredTensor& each) {
    return each.spec.name == "tokens" && each.spec.shape.rank() == 0;
  };
  return (given.empty() || given == "tokens") && std::ranges::any_of(part.tensors, is_tokens);
}

/// The tensor whose later values are predicted from its own; -1 if there is none.
int forecast_field(const std::vector<std::string>& names, const Options& settings) {
  const std::string input = settings.text("input"), target = settings.text("target");
  const int found = find_named(names, input, input_names());
  if (found < 0 && !input.empty()) return -1;
  if (!target.empty()) return find_named(names, target, {});
  return found < 0 && names.size() == 1 ? 0 : found;
}

}  // namespace

StoredTensor* find_tensor(SplitPart& part, const std::string& name) {
  const auto found =
      std::ranges::find_if(part.tensors, [&](const StoredTensor& each) { return each.spec.name == name; });
  return found == part.tensors.end() ? nullptr : &*found;
}

std::optional<TensorPair> find_pair(const SplitPart& part, const Options& settings) {
  if (is_token_part(part, settings) || settings.integer("downsample") > 1) return {};
  const std::string given = settings.text("input");
  const auto names = names_of_tensors(part.tensors);
  int input = find_named(names, given, input_names());
  const int target = find_named(names, settings.text("target"), target_names());
  // A forecast takes the target's own past instead.
  if (input < 0 && given.empty() && names.size() == 2 && target >= 0 && settings.integer("lead") == 0)
    input = 1 - target;
  if (input < 0 || target < 0 || input == target) return {};
  return TensorPair{names[static_cast<std::size_t>(input)], names[static_cast<std::size_t>(target)]};
}

std::string find_field(const SplitPart& part, const Options& settings) {
  const auto names = names_of_tensors(part.tensors);
  if (settings.text("input_transform") != "none")
    throw Error(Fault::config, settings.where("input_transform") + " needs an input with a separate target",
                "set data.input and data.target, or store the transformed values");
  int found = -1;
  if (settings.integer("downsample") > 1) {
    found = find_named(names, settings.text("target"), field_names());
    if (settings.text("target").empty()) found = std::max(found, 0);
  } else if (settings.integer("lead") > 0) {
    found = forecast_field(names, settings);
  }
  if (settings.integer("lead") > 0 && is_token_part(part, settings))
    throw Error(Fault::config, settings.where("lead") + " does not apply to token datasets",
                "remove data.lead: the target is already the next token");
  if (found >= 0) return names[static_cast<std::size_t>(found)];
  if (settings.integer("lead") == 0) return {};
  throw Error(Fault::config,
              fmt::format("cannot determine which tensor of '{}' to forecast; it has: {}", part.file.path(),
                          fmt::join(names, ", ")),
              "set data.target to one of them, and data.input if the input is another");
}

std::optional<TensorPair> find_pair_like(const Dataset& trained, const SplitPart& part,
                                         const Options& settings) {
  auto pair = find_pair(part, settings);
  const auto learned = trained.sample();
  if (settings.integer("lead") == 0 || learned.size() != 2) return pair;
  if (learned[0].name == learned[1].name) return {};
  const auto names = names_of_tensors(part.tensors);
  if (pair || find_named(names, learned[0].name, {}) >= 0) return pair;
  throw Error(Fault::data,
              fmt::format("'{}' has no input '{}', from which the model forecasts '{}'; it has: {}",
                          part.file.path(), learned[0].name, learned[1].name, fmt::join(names, ", ")),
              "evaluate files that contain both the input and the target");
}

void infer_measured_tensor(SplitPart& part) {
  if (part.fact("format").empty() || part.fact("mean").empty() || !part.fact("mean_of").empty()) return;
  const auto names = names_of_tensors(part.tensors);
  int input = find_named(names, "", input_names());
  const int target = find_named(names, "", target_names());
  if (input < 0 && target >= 0 && names.size() == 2) input = 1 - target;
  if (input >= 0) part.known["mean_of"] = names[static_cast<std::size_t>(input)];
}

void keep_pair(SplitPart& part, const TensorPair& pair) {
  const auto is_beside = [&](const StoredTensor& each) {
    return each.spec.name != pair.input && each.spec.name != pair.target;
  };
  for (const auto& tensor : part.tensors) {
    if (is_beside(tensor)) part.beside.push_back(tensor.spec.name);
  }
  std::erase_if(part.tensors, is_beside);
}

}  // namespace lockstep::data
