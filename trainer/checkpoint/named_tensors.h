// Weights outside a model: fp32 tensors by name, whatever file they came from. The seam between file formats
// (safetensors, HDF5 state dicts, checkpoints) and the mapping to a model's slots.
#pragma once

#include <functional>
#include <map>
#include <string>
#include <vector>

#include "core/shape.h"

namespace lockstep::trainer {

struct NamedTensor {
  Shape shape;
  std::vector<float> values;  ///< row-major; empty when the file's type is no floating-point type
  std::string type = "F32";   ///< as the file calls it
  [[nodiscard]] bool readable() const noexcept {
    return static_cast<std::int64_t>(values.size()) == shape.count();
  }
};

using NamedTensors = std::map<std::string, NamedTensor, std::less<>>;

/// A tensor in an open file. What the file says of it is known; its numbers take memory only when read.
struct StoredTensor {
  Shape shape;
  std::string type = "F32";
  std::function<std::vector<float>()> read;  ///< null when the file's type is no floating-point type
};

using StoredTensors = std::map<std::string, StoredTensor, std::less<>>;

inline NamedTensors read_all(const StoredTensors& stored) {
  NamedTensors tensors;
  for (const auto& [name, tensor] : stored)
    tensors[name] = {tensor.shape, tensor.read ? tensor.read() : std::vector<float>(), tensor.type};
  return tensors;
}

}  // namespace lockstep::trainer
