#include "trainer/weights/weight_file.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <filesystem>
#include <initializer_list>
#include <string_view>
#include <vector>

#include "core/error.h"
#include "core/system/input_file.h"
#include "job/files/run_file_names.h"
#include "trainer/checkpoint/checkpoint.h"
#include "trainer/checkpoint/checkpoint_folder.h"
#include "trainer/checkpoint/state_file.h"
#include "trainer/weights/safetensors.h"
#include "trainer/weights/state_dict.h"
#include "trainer/weights/torch_file.h"

namespace lockstep::trainer {
namespace {

namespace fs = std::filesystem;

/// The first eight bytes of every HDF5 file without a user block.
bool looks_like_hdf5(const std::string& path) { return file_start(path, 8) == "\x89HDF\r\n\x1a\n"; }

bool is_checkpoint(const fs::path& folder) {
  std::error_code unknown;
  return fs::exists(folder / "manifest.json", unknown) || fs::exists(folder / kCheckpointsDirectory, unknown);
}

/// The files with one of the endings, sorted. Shards are represented by their index.
std::vector<std::string> models_ending_in(const fs::path& folder,
                                          std::initializer_list<std::string_view> endings) {
  std::vector<std::string> found;
  std::error_code unknown;
  for (const fs::directory_entry& entry : fs::directory_iterator(folder, unknown)) {
    const std::string path = entry.path().string();
    const bool matches =
        std::ranges::any_of(endings, [&](std::string_view ending) { return path.ends_with(ending); });
    if (matches && index_of_shard(path).empty()) found.push_back(path);
  }
  std::ranges::sort(found);
  return found;
}

/// Hub folders often hold one model in several formats, so only the most preferred format counts.
std::vector<std::string> models_in(const fs::path& folder) {
  auto found = models_ending_in(folder, {".safetensors", ".safetensors.index.json"});
  if (found.empty())
    found = models_ending_in(folder, {"/pytorch_model.bin", "/pytorch_model.bin.index.json"});
  if (found.empty()) found = models_ending_in(folder, {".pt", ".pth", ".ckpt", ".pth.tar"});
  return found;
}

/// The one weight file of a folder; empty without any.
std::string weights_in(const fs::path& folder) {
  const std::vector<std::string> found = models_in(folder);
  if (found.size() > 1) {
    throw Error(Fault::checkpoint,
                fmt::format("directory '{}' contains {} models, including '{}' and '{}'", folder.string(),
                            found.size(), fs::path(found[0]).filename().string(),
                            fs::path(found[1]).filename().string()),
                "pass the path of one of the files");
  }
  return found.empty() ? "" : found.front();
}

WeightFile open_file(const std::string& path) {
  if (looks_like_hdf5(path)) return {path, open_state_dict(path)};
  if (path.ends_with(".index.json")) return {path, open_index(path)};
  const bool torch = looks_like_torch_file(path);
  if (!torch && !looks_like_safetensors(path) && !path.ends_with(".safetensors"))
    reject_unsupported_format(path);
  if (const std::string index = index_of_shard(path); !index.empty()) {
    throw Error(Fault::checkpoint, fmt::format("'{}' is one shard of a larger model", path),
                fmt::format("pass its index '{}', or the directory", index));
  }
  return torch ? open_torch_file(path) : WeightFile{path, open_safetensors(path)};
}

std::string config_in(const fs::path& folder) {
  std::error_code unknown;
  const fs::path config = folder / "config.json";
  return !folder.empty() && fs::is_regular_file(config, unknown) ? config.string() : "";
}

}  // namespace

std::string model_folder(const std::string& path) {
  std::error_code unknown;
  const fs::path file = path;
  if (fs::is_directory(file, unknown)) return is_checkpoint(file) ? "" : path;
  const fs::path folder = file.has_parent_path() ? file.parent_path() : ".";
  const std::string name = file.filename().string();
  const bool standard = name.starts_with("model.safetensors") || name.starts_with("pytorch_model.bin");
  return standard || models_in(folder) == std::vector{(folder / name).string()} ? folder.string() : "";
}

std::map<std::string, std::string> read_export_metadata(const std::string& path) {
  std::error_code unknown;
  if (!fs::is_regular_file(path, unknown)) return {};
  const bool hdf5 = looks_like_hdf5(path);
  if (!hdf5 && !looks_like_safetensors(path)) return {};
  auto facts = hdf5 ? state_dict_facts(path) : safetensors_facts(path);
  const std::string mark = facts[hdf5 ? "format" : "by"];
  for (const char* own : {"format", "by"}) facts.erase(own);
  return mark.starts_with("lockstep") ? facts : std::map<std::string, std::string>();
}

WeightFile open_weights(const std::string& path) {
  std::error_code failure;
  const bool folder = fs::is_directory(resolve_checkpoint(path).directory, failure) || is_checkpoint(path);
  const std::string file = !folder ? path : is_checkpoint(path) ? "" : weights_in(path);
  if (folder && file.empty()) return {path, open_model_state(shared_state_file(path)), true};
  if (!fs::exists(file, failure)) {
    throw Error(Fault::checkpoint, fmt::format("there is no weight file '{}'", file), "check the path");
  }
  expect_file(file, {.fault = Fault::checkpoint, .what = "the weight file"});
  WeightFile opened = open_file(file);
  opened.path = path;
  opened.config = config_in(model_folder(path));
  return opened;
}

}  // namespace lockstep::trainer
