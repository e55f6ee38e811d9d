// A hand-written Module that computes on the calling thread:
//   hidden = relu(A a + B b),  loss = cross_entropy(K hidden, label) + 0.25 * mse(S hidden, value)
#pragma once

#include <algorithm>
#include <array>
#include <cmath>
#include <vector>

#include "models/module.h"
#include "tests/trainer/custom/two_inputs.h"

namespace lockstep::trainer {

class TwoHeads : public models::Module {
 public:
  explicit TwoHeads(const models::ModuleOptions& options) {
    std::vector<SlotSpec> parameters{
        {"kind.weight", {3, 8}}, {"size.weight", {1, 8}}, {"a.weight", {8, 3}}, {"b.weight", {8, 2}}};
    for (SlotSpec& parameter : parameters)
      if (options.frozen(parameter.name)) parameter.role = Role::frozen;
    description = {
        .name = "two heads",
        .parameters = SlotLayout(parameters),
        .heads = {{.name = "kind", .target = "label", .metric = "auto", .output = {options.microbatch, 3}},
                  {.name = "size", .target = "value", .weight = 0.25F}}};
    trainable_ = description.parameters.trainable();
    frozen_ = description.parameters.frozen();
  }

  [[nodiscard]] const models::ModuleSpec& spec() const noexcept override { return description; }

  void initialise(std::uint64_t, ParameterStore& store) override {
    for (const Slot& slot : description.parameters.slots()) {
      std::vector<float> values;
      for (std::int64_t i = 0; i < slot.shape.count(); ++i)
        values.push_back(0.5F * wave(i * i + slot.shape.count()));
      store.write(slot.name, values);
    }
  }

  void feed(const Microbatch& batch, Stream&) override {
    rows_.assign(static_cast<std::size_t>(batch.rows), {});
    for (std::size_t i = 0; i < rows_.size(); ++i) {
      std::copy_n(&batch.at("a").values<float>()[3 * i], 3, rows_[i].a.begin());
      std::copy_n(&batch.at("b").values<float>()[2 * i], 2, rows_[i].b.begin());
      rows_[i].label = batch.at("label").values<std::int32_t>()[i];
      rows_[i].value = batch.at("value").values<float>()[i];
    }
    for (const std::size_t head : {0U, 1U})
      labels_[head] = static_cast<float>(std::max<std::int64_t>(1, count_labels(head, batch)));
  }

  void forward(const models::Pass& pass, Stream& stream) override {
    stream.synchronize();
    for (Row& row : rows_) {
      linear(pass, "a.weight", row.a, row.hidden);
      linear(pass, "b.weight", row.b, row.hidden);
      for (float& x : row.hidden) x = std::max(x, 0.0F);
      linear(pass, "kind.weight", row.hidden, row.logits);
      linear(pass, "size.weight", row.hidden, {&row.size, 1});
      row.log_sum = std::log(std::exp(row.logits[0]) + std::exp(row.logits[1]) + std::exp(row.logits[2]));
      row.losses = {row.label < 0 ? 0 : row.log_sum - row.logits.at(static_cast<std::size_t>(row.label)),
                    row.error() * row.error()};
    }
  }

  void add_loss(std::size_t head, float* sum, Stream& stream) override {
    float total = 0;
    for (const Row& row : rows_) total += row.losses[head];
    stream.host([sum, mean = total / labels_[head]] { *sum += mean; });
  }

  void backward(const models::Pass& pass, const models::ReadyHook& ready, Stream& stream) override {
    stream.synchronize();
    if (!pass.accumulate) std::fill_n(static_cast<float*>(pass.gradients.data), pass.gradients.count, 0.0F);
    for (Row& row : rows_) {
      std::array<float, 3> d_logits{};
      for (std::size_t k = 0; k < 3 && row.label >= 0; ++k) {
        const float wanted = static_cast<std::size_t>(row.label) == k ? 1 : 0;
        d_logits[k] = (std::exp(row.logits[k] - row.log_sum) - wanted) * pass.host_loss_scale(0) / labels_[0];
      }
      const float d_size = 2 * row.error() * pass.host_loss_scale(1) / labels_[1];
      linear_backward(pass, "kind.weight", row.hidden, d_logits, row.d_hidden);
      linear_backward(pass, "size.weight", row.hidden, {&d_size, 1}, row.d_hidden);
    }
    if (frozen_.slots().empty()) ready(2);
    for (Row& row : rows_) {
      for (std::size_t k = 0; k < row.hidden.size(); ++k) row.d_hidden[k] *= row.hidden[k] > 0 ? 1.0F : 0.0F;
      linear_backward(pass, "a.weight", row.a, row.d_hidden, {});
      linear_backward(pass, "b.weight", row.b, row.d_hidden, {});
    }
  }

  void read_output(std::size_t, float* output, Stream&) override {
    for (const Row& row : rows_) output = std::ranges::copy(row.logits, output).out;
  }
  void read_losses(std::size_t head, float* losses, Stream&) override {
    for (const Row& row : rows_) *losses++ = row.losses[head];
  }

  models::ModuleSpec description;  ///< public, so that tests can vary it

 private:
  struct Row {
    std::array<float, 3> a{}, logits{};
    std::array<float, 2> b{}, losses{};
    std::array<float, 8> hidden{}, d_hidden{};
    std::int32_t label = 0;
    float value = 0, size = 0, log_sum = 0;
    [[nodiscard]] float error() const { return std::isnan(value) ? 0 : size - value; }
  };

  const float* weight(const models::Pass& pass, const char* name) const {
    const Slot* slot = trainable_.find(name);
    return slot != nullptr ? static_cast<const float*>(pass.values.data) + slot->offset
                           : static_cast<const float*>(pass.frozen.data) + frozen_.find(name)->offset;
  }

  /// y += W x
  void linear(const models::Pass& pass, const char* name, std::span<const float> x,
              std::span<float> y) const {
    const float* w = weight(pass, name);
    for (float& out : y)
      for (const float in : x) out += *w++ * in;
  }

  /// dW += dy x' unless W is frozen; dx += W' dy unless dx is empty.
  void linear_backward(const models::Pass& pass, const char* name, std::span<const float> x,
                       std::span<const float> dy, std::span<float> dx) const {
    const float* w = weight(pass, name);
    for (const float d : dy)
      for (float& in : dx) in += *w++ * d;
    const Slot* slot = trainable_.find(name);
    if (slot == nullptr) return;
    float* dw = static_cast<float*>(pass.gradients.data) + slot->offset;
    for (const float d : dy)
      for (const float in : x) *dw++ += d * in;
  }

  SlotLayout trainable_, frozen_;
  std::vector<Row> rows_;
  std::array<float, 2> labels_{};
};

}  // namespace lockstep::trainer
