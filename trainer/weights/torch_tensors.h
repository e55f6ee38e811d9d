// Finds the tensors in the pickle of a torch.save() file. A storage is a flat array kept outside the pickle;
// a view is an offset, a shape and strides into a storage. Several views may share one storage.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "core/shape.h"
#include "trainer/weights/pickle.h"

namespace lockstep::trainer {

struct TorchStorage {
  std::string key;
  std::string type;  ///< as safetensors names it: "F32"
  std::int64_t count = 0;
  std::int64_t element_bytes = 0;
  [[nodiscard]] std::size_t bytes() const noexcept { return static_cast<std::size_t>(count * element_bytes); }
};

/// Every element of a view is inside its storage. Of an unsupported tensor only `storage.type` is set.
struct TorchView {
  TorchStorage storage;
  std::int64_t offset = 0;
  Shape shape = {};
  std::vector<std::int64_t> strides = {};
  bool negated = false;  ///< PyTorch's lazy negation
};

/// The storage that `value` refers to, if it does. Throws Fault::checkpoint naming `path` if it is invalid.
[[nodiscard]] std::optional<TorchStorage> torch_storage(const PickleValue& value, const std::string& path);

/// All tensors that are reachable through string keys and attributes, by their dotted names. Modules give the
/// names of their state_dict(). Throws Fault::checkpoint naming `path` for invalid views and exceeded limits.
[[nodiscard]] std::map<std::string, TorchView> torch_views(const PickleValue& root, const std::string& path);

}  // namespace lockstep::trainer
