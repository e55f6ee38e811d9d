// Opens whatever holds weights: a checkpoint, a safetensors or PyTorch file, an index of shards, an HDF5
// state dict, or the folder of one. Other formats are recognised by their first bytes and get a conversion
// hint.
#pragma once

#include <map>
#include <string>

#include "trainer/files/named_tensors.h"

namespace lockstep::trainer {

struct WeightFile {
  std::string path;  ///< as it was named, for messages
  StoredTensors tensors;
  bool ours = false;        ///< a checkpoint: names and layout are those of our slots
  std::string config = {};  ///< the config.json that Hugging Face keeps beside the weights; empty: none
  /// In a training checkpoint of PyTorch, the prefix of the entry that holds the model: "state_dict.".
  std::string scope = {};
};

/// Tells formats apart by content. Reads no tensor yet. Throws Fault::checkpoint naming the file when it is
/// missing, damaged or of another kind.
[[nodiscard]] WeightFile open_weights(const std::string& path);

/// The folder whose JSON configs describe these weights: `path` itself, or the folder of a file that has a
/// standard name or is the only model there. Otherwise empty.
[[nodiscard]] std::string model_folder(const std::string& path);

/// What `lockstep export` wrote beside the weights, named as the attributes of data sets; empty where it had
/// nothing to say, and for anything else. Throws Fault::checkpoint for a damaged file.
[[nodiscard]] std::map<std::string, std::string> facts_beside_weights(const std::string& path);

/// The tensors of all shards that a *.index.json lists. Throws Fault::checkpoint naming the
/// index or the shard.
[[nodiscard]] StoredTensors open_index(const std::string& path);

/// The index beside a weight file that lists it with others; empty: the file stands alone.
[[nodiscard]] std::string index_of_shard(const std::string& path);

/// Throws Fault::checkpoint for a file that is none of ours: what it is, and the lines of Python that make a
/// safetensors file of it where there are such.
[[noreturn]] void refuse_foreign(const std::string& path);

/// Up to `size` bytes from the start of a file, to detect its format. Empty if the file cannot be read.
[[nodiscard]] std::string weight_file_start(const std::string& path, std::size_t size);

}  // namespace lockstep::trainer
