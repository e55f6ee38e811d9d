// PyTorch state dicts kept in HDF5: one dataset per tensor, named as in PyTorch, in the group `state_dict` or
// at the top of the file.
#pragma once

#include <map>
#include <string>

#include "trainer/checkpoint/named_tensors.h"

namespace lockstep::trainer {

/// Every dataset; those that are not floating point cannot be read. Throws Fault::checkpoint naming the file:
/// missing, truncated, not HDF5, or without datasets.
[[nodiscard]] StoredTensors open_state_dict(const std::string& path);

/// The attributes of the file, as texts. Throws as open_state_dict().
[[nodiscard]] std::map<std::string, std::string> state_dict_facts(const std::string& path);

/// Writes `state_dict/*` as f32, and `facts` as attributes of the file. Throws Fault::checkpoint naming the
/// file.
void write_state_dict(const std::string& path, const NamedTensors& tensors,
                      const std::map<std::string, std::string>& facts = {});

}  // namespace lockstep::trainer
