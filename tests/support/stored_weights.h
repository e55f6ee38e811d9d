// Reads, assigns and exports all weights or all saved state in one call.
#pragma once

#include <string>
#include <vector>

#include "trainer/checkpoint/checkpoint.h"
#include "trainer/checkpoint/state_file.h"
#include "trainer/weights/safetensors.h"
#include "trainer/weights/weights.h"

namespace lockstep::trainer {

/// Returns the state that all ranks share, from a checkpoint or a run directory.
inline StateMap read_shared_state(const std::string& path) {
  return read_state_file(shared_state_file(path));
}

inline NamedTensors read_safetensors(const std::string& path) { return read_all(open_safetensors(path)); }
inline NamedTensors read_weights(const std::string& path) { return read_all(open_weights(path).tensors); }

/// Lends `tensors`, which must outlive the result.
inline StoredTensors lend(const NamedTensors& tensors) {
  StoredTensors stored;
  for (const auto& [name, tensor] : tensors) {
    StoredTensor& each = stored[name] = {tensor.shape, tensor.type, nullptr};
    if (tensor.readable()) each.read = [&values = tensor.values] { return values; };
  }
  return stored;
}

inline std::vector<std::string> assign_weights(const NamedTensors& tensors, const std::string& origin,
                                               const models::WeightConventions& model, ParameterStore& store,
                                               const WeightOptions& options = {}) {
  return assign_weights({origin, lend(tensors)}, model, store, options);
}

/// Returns every parameter and buffer, with the names and layout of the PyTorch ecosystem. Blocks.
inline NamedTensors collect_weights(const models::WeightConventions& model, const ParameterStore& store) {
  NamedTensors ours;
  for (const SlotLayout* layout : {&store.all_parameters(), &store.state_layout()}) {
    for (const Slot& slot : layout->slots()) ours[slot.name] = {slot.shape, store.read(slot.name)};
  }
  return with_foreign_names(model, std::move(ours));
}

inline void export_safetensors(const std::string& path, const models::WeightConventions& model,
                               const ParameterStore& store) {
  write_safetensors(path, collect_weights(model, store));
}

}  // namespace lockstep::trainer
