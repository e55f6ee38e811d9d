#include "models/module.h"

#include <algorithm>
#include <cmath>

#include <spdlog/fmt/fmt.h>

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

double Module::loss_denominator(std::size_t head, const Microbatch& batch) const {
  const Head& counted = spec().heads[head];
  if (counted.class_weights.empty() || batch.rows == 0) return static_cast<double>(count_labels(head, batch));
  const BatchTensor& target = batch.at(counted.target);
  const auto labels = static_cast<std::size_t>(batch.rows * (target.shape.count() / target.shape[0]));
  double sum = 0;
  for (const std::int32_t label : target.values<std::int32_t>().first(labels)) {
    if (label == counted.ignore_index) continue;
    // A label that is no class is the loss's to report.
    const bool known = label >= 0 && label < std::ssize(counted.class_weights);
    sum += known ? static_cast<double>(counted.class_weights[static_cast<std::size_t>(label)]) : 1;
  }
  return sum;
}

void check_label_range(const Head& head, const Microbatch& batch) {
  if (!head.multi_label || batch.rows == 0) return;
  const BatchTensor& target = batch.at(head.target);
  if (target.dtype != Dtype::f32) return;
  const auto each = static_cast<std::size_t>(target.shape.count() / target.shape[0]);
  const auto values = target.values<float>().first(static_cast<std::size_t>(batch.rows) * each);
  const auto bad = std::ranges::find_if(values, [](float value) { return value < 0 || value > 1; });
  if (bad == values.end()) return;
  const std::size_t row = static_cast<std::size_t>(bad - values.begin()) / each;
  throw Error(
      Fault::data,
      fmt::format("loss 'binary_cross_entropy' needs targets from 0 to 1, but {} has {}",
                  row < batch.indices.size() ? fmt::format("sample {}", batch.indices[row]) : "a sample",
                  *bad),
      "store one value from 0 to 1 per label; for an unknown label store NaN and set data.missing to mask; "
      "for one class index per sample use loss softmax_cross_entropy");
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
