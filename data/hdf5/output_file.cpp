#include "data/hdf5/output_file.h"

#include <sys/stat.h>

#include <algorithm>
#include <array>
#include <filesystem>
#include <set>
#include <string_view>
#include <system_error>
#include <utility>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/system/input_file.h"
#include "core/system/output.h"
#include "data/hdf5/hdf5_file.h"
#include "data/numbers.h"

namespace lockstep::data {
namespace {

/// Device and inode: the same for every path, link and glob that leads to a file.
using Identity = std::pair<dev_t, ino_t>;

std::set<Identity>& inputs() {
  static std::set<Identity> all;
  return all;
}

constexpr std::array kOtherFormats{".pt",  ".pth",  ".onnx",    ".npy", ".npz",  ".csv",
                                   ".tsv", ".json", ".yaml",    ".txt", ".pkl",  ".zip",
                                   ".gz",  ".xz",   ".bz2",     ".zst", ".tar",  ".tgz",
                                   ".png", ".jpg",  ".parquet", ".h5",  ".hdf5", ".safetensors"};

/// Files that say what they are by an attribute; older ones are known by what they hold and by a property of
/// datasets that our writer sets and others leave.
bool is_own_hdf5(const std::string& path) {
  const auto file = Hdf5File::open(path);
  if (file.attribute_shown("/", "format").starts_with("lockstep ")) return true;
  const std::string weights = "/state_dict";
  const bool predictions = file.datasets() == std::vector<std::string>{"loss", "prediction", "target"};
  const bool state_dict = file.datasets().empty() && file.groups() == std::vector<std::string>{"state_dict"};
  if (!predictions && !state_dict) return false;
  const auto names = file.datasets(state_dict ? weights : "/");
  return names.empty() || file.dataset((state_dict ? weights : "") + "/" + names.front()).storage().no_fill;
}

/// By the order in which our writers put the keys of a safetensors header and of a measurement, and by what
/// reports name as their generator.
bool is_own_text(std::string_view start) {
  if (start.size() > 8 && start.substr(8).starts_with(R"({"__metadata__":{"by":"lockstep")")) return true;
  constexpr std::string_view kHeader = R"({"__metadata__":{"format":"pt"})";
  if (start.size() > 8 && start.substr(8).starts_with(kHeader)) {
    const std::string_view tensors = start.substr(8 + kHeader.size());
    const std::size_t first = tensors.find("\":{\"");
    return tensors.starts_with('}') ||
           (first != std::string_view::npos && tensors.substr(first + 4).starts_with("data_offsets"));
  }
  if (start.starts_with("<!DOCTYPE html>"))
    return start.find("name=\"generator\" content=\"Lockstep\"") != std::string_view::npos;
  const std::string_view first = start.substr(0, start.find(':'));
  return first == "{\n  \"ranks\"" || first == "{\n  \"parameters\"" ||
         start.starts_with("{\n  \"step_ms\": {\n");
}

/// Predictions as CSV or JSON lines, by how their first line begins.
bool is_own_answer(std::string_view start) {
  const std::string_view line = start.substr(0, start.find('\n'));
  for (const std::string_view names :
       {"file,prediction", "file,row,prediction", "file,sample,prediction",
        "file,ymin,xmin,ymax,xmax,class,name,score", "file,sample,ymin,xmin,ymax,xmax,class,name,score"})
    if (line.starts_with(names)) return true;
  const auto has = [&](std::string_view text) { return line.find(text) != std::string_view::npos; };
  return line.starts_with(R"({"file":")") &&
         (has(R"(,"prediction":)") || has(R"(,"boxes":[{"ymin":)") || line.ends_with(R"(,"boxes":[]})"));
}

/// What cannot be read may be anybody's.
bool is_own(const std::string& path) {
  std::error_code unknown;
  if (std::filesystem::file_size(path, unknown) == 0) return true;
  const std::string start = file_start(path, 4096);
  if (is_own_text(start) || is_own_answer(start)) return true;
  try {
    return start.starts_with("\x89HDF\r\n") && is_own_hdf5(path);
  } catch (const Error&) {  // damaged, so nobody can tell
    return false;
  }
}

}  // namespace

void protect_inputs(const std::vector<std::string>& paths) {
  inputs().clear();
  for (const std::string& path : paths) {
    std::vector<std::string> files{path};
    try {
      files = expand_globs(files);
    } catch (const Error&) {  // whoever reads it tells
      continue;
    }
    for (const std::string& file : files) {
      struct stat found {};
      if (::stat(file.c_str(), &found) == 0) inputs().emplace(found.st_dev, found.st_ino);
    }
  }
}

void check_output(const std::string& path, Fault fault) {
  check_replaceable(path, fault);
  struct stat found {};
  if (::stat(path.c_str(), &found) != 0) return;
  if (inputs().contains({found.st_dev, found.st_ino}))
    throw Error(fault,
                fmt::format("'{}' is an input of this command and would be overwritten by its output", path),
                "choose another output file");
  if (!is_own(path))
    throw Error(fault, fmt::format("'{}' was not written by Lockstep and would be overwritten", path),
                "choose another output file, or remove this one first");
}

void check_extension(const std::string& path, const std::string& written,
                     const std::vector<std::string>& endings) {
  const std::string ending = to_lower_ascii(std::filesystem::path(path).extension().string());
  if (std::ranges::find(endings, ending) != endings.end()) return;
  if (std::ranges::find(kOtherFormats, ending) == kOtherFormats.end()) return;
  throw Error(
      Fault::config,
      fmt::format("'{}' would contain {}, which does not match the extension '{}'", path, written, ending),
      fmt::format("use the extension {}", fmt::join(endings, " or ")));
}

}  // namespace lockstep::data
