// A microbatch is a set of named tensors. Data sources produce it and modules consume it.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "core/dtype.h"
#include "core/shape.h"

namespace lockstep {

struct StoredImages;

/// A non-owning view of a dense array in host memory.
struct BatchTensor {
  std::string name;
  Dtype dtype = Dtype::f32;
  Shape shape;  ///< the first axis counts samples, padding included
  const void* data = nullptr;
  /// If not null, `data` holds one ImageView of these device-resident images per sample.
  const StoredImages* images = nullptr;

  /// The elements; T must correspond to `dtype`.
  template <class T>
  [[nodiscard]] std::span<const T> values() const {
    return {static_cast<const T*>(data), static_cast<std::size_t>(shape.count())};
  }
};

struct Microbatch {
  std::vector<BatchTensor> tensors;
  /// The position of the first sample in the whole run. It seeds dropout and augmentation.
  std::int64_t first_position = 0;
  /// The number of valid samples. The rest is padding, which occurs only at the end of an evaluation.
  std::int64_t rows = 0;
  std::vector<std::int64_t> indices;  ///< the dataset index of each valid sample
  std::int64_t epoch = 0;

  /// Throws Fault::config, listing the available names, if there is no such tensor.
  [[nodiscard]] const BatchTensor& at(std::string_view name) const;
};

/// The tensor names that the built-in datasets and models use.
inline constexpr const char* kInputTensor = "input";
inline constexpr const char* kTargetTensor = "target";

}  // namespace lockstep
