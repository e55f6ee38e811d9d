// A StateMap as an HDF5 file: one dataset per key, scopes become groups. Written whole and flushed to disk.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "core/error.h"
#include "core/tensor/state.h"
#include "job/files/manifest.h"
#include "trainer/checkpoint/named_tensors.h"

namespace lockstep::trainer {

/// Writes and syncs. Throws Fault::checkpoint naming the file and the system's reason (disk full,
/// unwritable).
void write_state_file(const std::string& path, const StateMap& state);
/// Decides which entries of a file are read. Null: all.
using StateFilter = std::function<bool(const std::string& key, Dtype dtype)>;
/// Throws Fault::checkpoint naming the file.
[[nodiscard]] StateMap read_state_file(const std::string& path, const StateFilter& wanted = {});
/// Consecutive elements of an f32 entry, and the host memory that they are read into.
struct StateSlice {
  std::int64_t first = 0;
  FlatSpan into;
};
/// Reads ascending slices of entries, by key, without holding a whole entry. Throws Fault::checkpoint.
void read_state_slices(const std::string& path, const std::map<std::string, std::vector<StateSlice>>& slices);
/// One integer, without reading the rest of the file; empty if the key is absent. Throws Fault::checkpoint.
[[nodiscard]] std::optional<std::int64_t> read_state_integer(const std::string& path, const std::string& key);
/// The model in the shared part of a checkpoint: parameters (averaged ones where there are any) and state.
/// Momenta and the rest stay in the file. Throws Fault::checkpoint naming the file, also when it holds none.
[[nodiscard]] StoredTensors open_model_state(const std::string& path);

/// Runs `work`, turning data faults of the file layer into checkpoint faults.
template <class Work>
auto as_checkpoint_fault(Work&& work) {
  try {
    return work();
  } catch (const Error& error) {
    throw Error(Fault::checkpoint, error.what(), error.hint());
  }
}

}  // namespace lockstep::trainer
