// Sharded models of Hugging Face: model.safetensors.index.json or pytorch_model.bin.index.json names the
// shard of every tensor.
#include <spdlog/fmt/fmt.h>

#include <filesystem>
#include <iterator>
#include <map>
#include <utility>
#include <vector>

#include "core/error.h"
#include "core/json_text.h"
#include "core/system/input_file.h"
#include "trainer/weights/safetensors.h"
#include "trainer/weights/torch_file.h"
#include "trainer/weights/weight_file.h"

namespace lockstep::trainer {
namespace {

namespace fs = std::filesystem;
constexpr InputKind kIndexFile{
    .fault = Fault::checkpoint, .what = "the index of weight files", .most_bytes = kMaxJsonBytes};

Error not_an_index(const std::string& path, const std::string& what) {
  return {Fault::checkpoint, fmt::format("'{}' is not an index of weight files: {}", path, what),
          "copy the index again into the directory of its shards"};
}

/// Names of tensors by shard.
using Shards = std::map<std::string, std::vector<std::string>>;

Shards read_index(const std::string& path) {
  const auto index = parse_json(read_file(path, kIndexFile));
  if (!index.is_object() || !index.contains("weight_map") || !index["weight_map"].is_object())
    throw not_an_index(path, "it has no 'weight_map'");
  Shards shards;
  for (const auto& [name, shard] : index["weight_map"].items()) {
    const std::string file = shard.is_string() ? shard.get<std::string>() : "";
    if (file.empty() || fs::path(file).filename() != file || file == "..")
      throw not_an_index(path,
                         fmt::format("tensor '{:.80}' is not mapped to a file in the same directory", name));
    shards[file].push_back(name);
  }
  if (shards.empty()) throw not_an_index(path, "it lists no tensor");
  return shards;
}

}  // namespace

StoredTensors open_index(const std::string& path) {
  StoredTensors tensors, unlisted;
  for (const auto& [file, names] : read_index(path)) {
    const std::string shard = (fs::path(path).parent_path() / file).string();
    std::error_code failure;
    if (!fs::is_regular_file(shard, failure)) {
      throw Error(Fault::checkpoint,
                  fmt::format("'{}' lists the shard '{}', which is missing from its directory", path, file),
                  "copy all shards into the directory of the index");
    }
    StoredTensors part =
        looks_like_torch_file(shard) ? open_torch_file(shard).tensors : open_safetensors(shard);
    for (const std::string& name : names) {
      const auto found = part.find(name);
      if (found == part.end())
        throw not_an_index(path, fmt::format("'{}' has no tensor '{:.80}'", shard, name));
      tensors.insert_or_assign(name, std::move(found->second));
      part.erase(found);
    }
    unlisted.merge(part);
  }
  tensors.merge(unlisted);  // the model knows whether it needs them
  return tensors;
}

std::string index_of_shard(const std::string& path) {
  const std::string name = fs::path(path).filename().string();
  std::error_code unknown;
  const fs::path folder = fs::path(path).parent_path().empty() ? "." : fs::path(path).parent_path();
  for (const fs::directory_entry& entry : fs::directory_iterator(folder, unknown)) {
    const std::string index = entry.path().string();
    if (!index.ends_with(".index.json")) continue;
    try {
      const Shards shards = read_index(index);
      if (shards.size() > 1 && shards.contains(name)) return index;
    } catch (const Error&) {  // a damaged index says nothing of this file
    }
  }
  return "";
}

}  // namespace lockstep::trainer
