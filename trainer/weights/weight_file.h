// Opens weights from a checkpoint, a safetensors or PyTorch file, a shard index, an HDF5 state dict, or a
// directory with one of these. Other formats are recognised by their first bytes and get a conversion hint.
#pragma once

#include <map>
#include <string>

#include "trainer/checkpoint/named_tensors.h"

namespace lockstep::trainer {

struct WeightFile {
  std::string path;  ///< as the user gave it, for messages
  StoredTensors tensors;
  bool ours = false;        ///< a checkpoint, with Lockstep's parameter names and layout
  std::string config = {};  ///< path of the accompanying Hugging Face config.json; empty if none
  /// In a training checkpoint of PyTorch, the prefix of the entry that holds the model: "state_dict.".
  std::string scope = {};
};

/// Detects the format from the content, without reading tensor data. Throws Fault::checkpoint naming the file
/// if it is missing, corrupt or unsupported.
[[nodiscard]] WeightFile open_weights(const std::string& path);

/// The folder whose JSON configs describe these weights: `path` itself, or the folder of a file that has a
/// standard name or is the only model there. Otherwise empty.
[[nodiscard]] std::string model_folder(const std::string& path);

/// The metadata that `lockstep export` stored with the weights, keyed like dataset attributes; empty if there
/// is none or the file is not an export. Throws Fault::checkpoint for a corrupt file.
[[nodiscard]] std::map<std::string, std::string> read_export_metadata(const std::string& path);

/// The tensors of all shards that a *.index.json lists. Throws Fault::checkpoint naming the
/// index or the shard.
[[nodiscard]] StoredTensors open_index(const std::string& path);

/// The index in the same directory that lists this file as one of several shards; empty if there is none.
[[nodiscard]] std::string index_of_shard(const std::string& path);

/// Throws Fault::checkpoint for an unsupported file, with its format and, if available, Python code that
/// converts it to safetensors.
[[noreturn]] void reject_unsupported_format(const std::string& path);

}  // namespace lockstep::trainer
