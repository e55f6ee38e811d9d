// Summed samples of an audit with exact values, as python/lockstep/_base/audit/sampling.py would fill them.
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "comm/compress/audit/sample.h"

namespace lockstep::comm::audit::samples {

inline SampledValues values(const std::function<double(std::size_t)>& at) {
  SampledValues all{};
  for (std::size_t i = 0; i < kSampledValues; ++i) all[i] = at(i);
  return all;
}

/// Returns `signal` times 1, -1, 1, -1, ..., plus `noise` times an orthogonal pattern of the same size.
inline SampledValues wave(double signal, double noise = 0) {
  return values(
      [&](std::size_t i) { return (i % 2 == 0 ? signal : -signal) + (i % 4 < 2 ? noise : -noise); });
}

/// A tensor that is no larger than its sample.
struct Tensor {
  std::string name = "a";
  SampledValues decoded = wave(1);
  SampledValues exact = wave(1);
};

/// The sample of a single rank.
struct Sums {
  std::vector<float> buffer = std::vector<float>(1 + kHashBits);
  std::vector<SampledTensor> tensors;

  explicit Sums(const std::vector<Tensor>& given) {
    const auto add = [&](double value) { buffer.push_back(static_cast<float>(value)); };
    for (const Tensor& each : given) tensors.push_back({.name = each.name, .size = kSampledValues});
    for (const Tensor& each : given) add(kSampledValues * mean_square(each.exact));
    for (const Tensor& each : given) add(kSampledValues * mean_square(each.decoded));
    for (const Tensor& each : given) {
      for (const double value : each.exact) add(value);
    }
    for (const Tensor& each : given) {
      for (const double value : each.decoded) add(value);
    }
  }
};

}  // namespace lockstep::comm::audit::samples
