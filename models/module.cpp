#include "models/module.h"

#include <algorithm>
#include <cmath>

#include "core/error.h"

namespace lockstep::models {

namespace {

Error not_implemented(const ModuleSpec& spec, std::size_t head, const std::string& method) {
  return {
      Fault::config,
      "module '" + spec.name + "' needs " + method + "() to evaluate head '" + spec.heads[head].name + "'",
      "override it, or leave the head's metric empty"};
}

}  // namespace

std::int64_t ModuleSpec::statistics_count() const {
  return buffers.stored_count() +
         (reports_usage ? std::ranges::count(parameters.slots(), Role::trainable, &Slot::role) : 0);
}

std::int64_t Module::count_labels(std::size_t head, const Microbatch& batch) const {
  const Head& counted = spec().heads[head];
  if (counted.target.empty() || batch.rows == 0) return batch.rows;
  const BatchTensor& target = batch.at(counted.target);
  const std::int64_t each = target.shape.count() / target.shape[0];
  if (target.dtype == Dtype::i32) {
    const auto* labels = static_cast<const std::int32_t*>(target.data);
    return batch.rows * each - std::count(labels, labels + batch.rows * each, counted.ignore_index);
  }
  if (target.dtype != Dtype::f32)
    throw Error(Fault::config, "target '" + target.name + "' has type " + std::string(name_of(target.dtype)),
                "use i32 or f32, or override Module::count_labels()");
  std::int64_t rows = 0;
  for (std::int64_t row = 0; row < batch.rows; ++row) {
    const float* values = static_cast<const float*>(target.data) + row * each;
    if (std::any_of(values, values + each, [](float value) { return !std::isnan(value); })) ++rows;
  }
  return rows;
}

void Module::read_output(std::size_t head, float*, Stream&) {
  throw not_implemented(spec(), head, "read_output");
}

void Module::read_losses(std::size_t head, float*, Stream&) {
  throw not_implemented(spec(), head, "read_losses");
}

void Module::losses_of(std::size_t head, const float*, const Microbatch&, float*) {
  throw not_implemented(spec(), head, "losses_of");
}

const WeightConventions& Module::weight_conventions() const {
  static const WeightConventions kOwnNames;
  return kOwnNames;
}

}  // namespace lockstep::models
