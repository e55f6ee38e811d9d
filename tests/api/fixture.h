// A linear model with a varying number of labels per sample, and a fixture that trains it.
#pragma once

#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <cmath>
#include <fstream>
#include <functional>
#include <vector>

#include "include/lockstep/lockstep.hpp"
#include "tests/support/scratch_directory.h"

namespace lockstep::api_test {

using Weights = std::map<std::string, float>;

struct Sample {
  explicit Sample(std::int64_t index)
      : x(std::sin(index)), y(std::cos(3 * index) + 2 * x), labels(index % 5) {}
  double x, y;
  std::int64_t labels;
};

class Linear : public Model {
 public:
  void describe(const lockstep_task& /*task*/, lockstep_model_spec& spec) override {
    spec.parameters = parameters.data();
    spec.parameter_count = 2;
    spec.counts_labels = counts ? 1 : 0;
    edit(spec);
  }
  void initialise(const lockstep_pass& pass) override { *pass.parameters[0] = *pass.parameters[1] = 0.5F; }
  void forward(const lockstep_pass& pass) override {
    on_forward(*pass.batch);
    double loss = 0, count = 0;
    gradient_ = {};
    for (std::int64_t i = 0; i < pass.batch->size; ++i) {
      const Sample sample(pass.batch->indices[i]);
      const double labels = counts ? static_cast<double>(sample.labels) : 1;
      const double error = *pass.parameters[0] * sample.x + *pass.parameters[1] - sample.y;
      loss += labels * error * error;
      gradient_[0] += 2 * labels * error * sample.x;
      gradient_[1] += 2 * labels * error;
      count += labels;
    }
    for (double& each : gradient_) each /= std::max(count, 1.0);
    *pass.loss = static_cast<float>(loss / std::max(count, 1.0));
    *pass.count = count;
  }
  void backward(const lockstep_pass& pass) override {
    for (int i = 0; i < 2; ++i) {
      if (pass.accumulate == 0) *pass.gradients[i] = 0;
      *pass.gradients[i] += static_cast<float>(*pass.scale * gradient_[i]);
      pass.ready(&pass, i + 1);
    }
  }
  void release() noexcept override { ++releases; }

  static constexpr std::int64_t kOne = 1;
  std::array<lockstep_parameter, 2> parameters{{{"slope", &kOne, 1}, {"bias", &kOne, 1}}};
  bool counts = false;
  int releases = 0;
  std::function<void(lockstep_model_spec&)> edit = [](lockstep_model_spec&) {};
  std::function<void(const lockstep_batch&)> on_forward = [](const lockstep_batch&) {};

 private:
  std::array<double, 2> gradient_{};
};

inline Weights weights_of(const Outcome& outcome) {
  Weights weights;
  const auto keep = [](void* self, const lockstep_tensor* tensor) {
    (*static_cast<Weights*>(self))[tensor->name] = *static_cast<const float*>(tensor->data);
    return 0;
  };
  check(lockstep_read_weights(outcome.run_directory.c_str(), keep, &weights));
  return weights;
}

inline bool contains(const std::string& text, const std::string& part) {
  return text.find(part) != std::string::npos;
}

inline std::string file_text(const std::string& path) {
  std::ifstream file(path);
  return {std::istreambuf_iterator<char>(file), {}};
}

/// All ranks work in the scratch directory of rank 0.
class Library : public ::testing::Test {
 protected:
  static constexpr std::int64_t kSteps = 10, kBatch = 12, kSamples = 48;

  void SetUp() override {
    std::string path = scratch_.path();
    MPI_Bcast(path.data(), static_cast<int>(path.size()), MPI_CHAR, 0, MPI_COMM_WORLD);
    std::filesystem::current_path(path);
    options_.self = this;
    options_.should_stop = [](void* self, std::int64_t steps) {
      return static_cast<Library*>(self)->should_stop_(steps) ? 1 : 0;
    };
  }
  void TearDown() override {
    std::filesystem::current_path("/");
    MPI_Comm copy = MPI_COMM_NULL;  // the caller's MPI must still work
    MPI_Comm_dup(MPI_COMM_WORLD, &copy);
    MPI_Barrier(copy);
    MPI_Comm_free(&copy);
  }

  [[nodiscard]] lockstep_train_options with(const std::vector<const char*>& overrides) const {
    lockstep_train_options options = options_;
    options.overrides = overrides.data();
    options.override_count = std::ssize(overrides);
    return options;
  }
  Outcome run(const std::vector<const char*>& overrides = {}) {
    return train(context_, model_, with(overrides));
  }
  void expect_error(int status, const std::string& message, const std::vector<const char*>& overrides = {}) {
    try {
      run(overrides);
      ADD_FAILURE() << "expected an error: " << message;
    } catch (const Error& error) {
      EXPECT_EQ(error.status(), status);
      EXPECT_PRED2(contains, error.what(), message);
    }
  }
  [[nodiscard]] bool last_rank() const { return context_.rank() == context_.size() - 1; }

  ScratchDirectory scratch_;
  Context context_{MPI_COMM_WORLD};
  Linear model_;
  std::function<bool(std::int64_t)> should_stop_ = [](std::int64_t) { return false; };
  lockstep_data data_{.struct_size = sizeof data_, .training_samples = kSamples, .evaluation_samples = 7};
  lockstep_train_options options_{
      .struct_size = sizeof options_,
      .config = "{device: " LOCKSTEP_TEST_DEVICE
                ", batch: {global: 12}, train: {steps: 10}, optimizer: sgd, rate: {peak: 0.05}}",
      .data = &data_,
      .quiet = 1};
};

}  // namespace lockstep::api_test
