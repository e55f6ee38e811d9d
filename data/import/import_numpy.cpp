// Imports .npy and .npz files: derives splits and tensor names from the file names where the arrays have
// none, then runs the HDF5 importer on a temporary copy.
#include <algorithm>
#include <filesystem>
#include <map>
#include <set>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/hdf5/numpy_hdf5.h"
#include "data/image/image_tree.h"
#include "data/import/accounting.h"
#include "data/import/import_samples.h"
#include "data/import/tools.h"
#include "data/io/spool.h"
#include "data/schema/files/contents_hint.h"
#include "data/split_names.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

namespace fs = std::filesystem;

constexpr Setting kNumpyOwnSettings[] = {
    {"input", SettingType::texts, nullptr, ".npy or .npz files, globs or directories", kPath},
    {"labels", SettingType::texts, "[]", ".npy files with the labels or targets of the input", kPath},
    {"tensors", SettingType::texts, "[]",
     "arrays to import, such as [input=arr_0, label=arr_1]; empty: all, under their own names"},
    kValidationFractionSetting,
    kSplitsSetting,
    kKeepCaseSetting,
    {"seed", SettingType::integer, "1", "random seed of the validation split", "[0,inf)"},
    {"task", SettingType::text, "auto",
     "task type; classes: classification; numbers: regression; auto: classification for integer targets",
     "auto|classes|numbers"},
    {"classes", SettingType::integer, "0", "number of classes; 0: infer it", "[0,inf)"},
    {"first_label", SettingType::integer, "0", "label of the first class"},
    {"ignore_label", SettingType::integer, "-100", "label to ignore, such as 255 in masks"},
    {"layout", SettingType::text, "auto", "axis order of images", "auto|channels_first|channels_last"},
};
constexpr auto kNumpySettings = with_output(kNumpyOwnSettings);

/// Follows links to directories, unless they form a cycle.
void list_numpy_files(const fs::path& folder, std::set<std::string> entered, std::vector<std::string>& files,
                      SkippedInputs& skipped) {
  if (!entered.insert(file_identity(folder)).second)
    return skipped.add("link(s) to a parent directory", folder);
  std::error_code failure;
  const std::set<fs::path> entries(fs::directory_iterator(folder, failure), {});
  if (failure)
    throw Error(Fault::data, fmt::format("cannot list '{}': {}", folder.string(), failure.message()),
                "check the permissions");
  for (const fs::path& path : entries) {
    const std::string name = without_compression_suffix(path.filename());
    if (is_system_name(name)) {
      skipped.add("hidden or system file(s)", path);
    } else if (fs::is_directory(path, failure)) {
      list_numpy_files(path, entered, files, skipped);
    } else if (name.ends_with(".npy") || name.ends_with(".npz") || !fs::exists(path, failure)) {
      files.push_back(path);
    } else {
      skipped.add("file(s) of other types", path);
    }
  }
}

std::vector<std::string> numpy_files(const std::vector<std::string>& patterns, SkippedInputs& skipped) {
  std::vector<std::string> files;
  for (const std::string& path : input_files(patterns, skipped, GlobOrder::alphabetical)) {
    std::error_code ignored;
    if (!fs::is_directory(path, ignored)) {
      files.push_back(path);
      continue;
    }
    const auto before = std::ssize(files);
    list_numpy_files(path, {}, files, skipped);
    if (std::ssize(files) == before)
      throw Error(Fault::data, fmt::format("'{}' contains no .npy or .npz files", path), "check the path");
    std::sort(files.begin() + before, files.end());
  }
  return files;
}

/// A file's own name or directory gives its split, as in xtest.npy. The directories above it count too.
std::vector<SplitKind> splits_of_arrays(const std::vector<std::string>& files, const Options& settings,
                                        SkippedInputs& skipped) {
  std::vector<std::string> paths, identities;
  const auto is_held_out = [](const std::string& file) {
    return parse_file_name(file).kind > SplitKind::train;
  };
  const bool others_train = std::ranges::any_of(files, is_held_out);
  for (const std::string& file : files) {
    const SplitKind own =
        std::max(parse_file_name(file).kind, others_train ? SplitKind::train : SplitKind::none);
    // x.npy is training data if it is beside x_test.npy.
    paths.push_back(own == SplitKind::none ? file : fmt::format("{} ({})", file, split_name(own)));
    identities.push_back(file_identity(file));
  }
  std::vector<SplitKind> splits =
      settings.given("splits") ? stated_splits(files, settings, skipped) : splits_in_paths(paths, skipped);
  skip_repeats(files, identities, splits, skipped);
  return splits;
}

/// Tensor names by array name, as --tensors gives them.
class Renaming {
 public:
  explicit Renaming(const std::vector<std::string>& mappings) {
    for (const std::string& mapping : mappings) {
      const std::size_t equals = mapping.find('=');
      if (equals == 0 || equals == std::string::npos ||
          !tensors_
               .emplace(mapping.substr(equals + (mapping[equals + 1] == '/' ? 2 : 1)),
                        mapping.substr(0, equals))
               .second)
        throw Error(Fault::config, fmt::format("invalid entry '{}' in --tensors", mapping),
                    "write TENSOR=ARRAY once per array, for example input=arr_0");
    }
  }
  [[nodiscard]] bool empty() const { return tensors_.empty(); }
  /// Empty if the array is not imported.
  [[nodiscard]] std::string apply(const std::string& array) {
    seen_.insert(array);
    return tensors_.contains(array) ? tensors_.at(array) : "";
  }
  void check_all_found() const {
    for (const auto& [array, tensor] : tensors_)
      if (!seen_.contains(array))
        throw Error(Fault::data, fmt::format("the input has no array '{}'", array),
                    did_you_mean(array, {seen_.begin(), seen_.end()}));
  }

 private:
  std::map<std::string, std::string> tensors_;
  std::set<std::string> seen_;
};

/// The arrays of `files` under their dataset names. A `role` overrides the tensor that file names indicate.
std::vector<NumpyArray> named_arrays(std::span<const std::string> files, std::span<const SplitKind> splits,
                                     const std::string& role, Renaming& renaming) {
  const bool several_splits =
      std::ranges::any_of(splits, [](SplitKind each) { return each > SplitKind::train; });
  std::vector<NumpyArray> all;
  for (std::size_t i = 0; i < files.size(); ++i) {
    if (splits[i] == SplitKind::none) continue;
    const std::string &path = files[i], tensor = parse_file_name(path).tensor;
    std::vector<NumpyArray> arrays = list_numpy_arrays(path);
    for (NumpyArray& array : arrays) {
      const bool unnamed = array.name.empty() || (arrays.size() == 1 && array.name == "arr_0");
      if (array.name.empty()) array.name = file_stem(path);
      if (array.name == "class_names") {
        all.push_back(std::move(array));
        continue;
      }
      if (unnamed && !role.empty()) {
        array.name = role;
      } else if (!renaming.empty()) {
        array.name = renaming.apply(array.name);
      } else if (unnamed) {
        array.name = tensor;
      }
      if (array.name.empty()) continue;
      const bool has_split =
          (is_sample_name(array.name) || is_box_name(array.name) || is_labelled_flag_name(array.name)) &&
          parse_tensor_name(array.name).kind != SplitKind::none;
      if (several_splits && !has_split && array.name.find('/') == std::string::npos)
        array.name = fmt::format("{}/{}", split_name(splits[i]), array.name);
      all.push_back(std::move(array));
    }
  }
  return all;
}

/// Which files became which dataset.
std::vector<std::string> source_notes(const std::vector<NumpyArray>& arrays) {
  std::map<std::string, std::vector<std::string>> sources;
  for (const NumpyArray& array : arrays) sources[array.name].push_back(array.where);
  std::vector<std::string> notes;
  for (const auto& [name, files] : sources)
    notes.push_back(fmt::format("'{}' is read from {}", name, abbreviated_list(files)));
  return notes;
}

Written import_numpy(const Options& settings) {
  SkippedInputs skipped;
  const std::vector<std::string> labels = numpy_files(settings.texts("labels"), skipped);
  std::vector<std::string> files = numpy_files(settings.texts("input"), skipped);
  std::erase_if(files, [&](const std::string& path) { return std::ranges::count(labels, path) > 0; });
  if (files.empty())
    throw Error(Fault::config, "no input file was given", "pass .npy or .npz files with --input");
  Renaming renaming(settings.texts("tensors"));
  std::vector<std::string> all = files;
  all.insert(all.end(), labels.begin(), labels.end());
  const std::vector<SplitKind> splits = splits_of_arrays(all, settings, skipped);
  std::vector<NumpyArray> arrays =
      named_arrays(files, std::span(splits).first(files.size()), labels.empty() ? "" : "x", renaming);
  for (NumpyArray& array : named_arrays(labels, std::span(splits).last(labels.size()), "y", renaming))
    arrays.push_back(std::move(array));
  renaming.check_all_found();
  std::erase_if(arrays, [&, count = arrays.size()](const NumpyArray& array) {
    if (array.header.shape.rank() > 0 || count == 1) return false;
    if (!renaming.empty())
      throw Error(Fault::data,
                  fmt::format("'{}' is a single value, but the importer needs a row per sample", array.where),
                  "read files of one sample in a model file's dataset(): see 'Other layouts' in "
                  "docs/guides/importing-data.md");
    skipped.add("single value(s)", array.where);
    return true;
  });

  const NumpyCopy copy(arrays, existing_directory_of(settings.text("output")));
  const std::string inputs = abbreviated_list(settings.texts("input"));
  const auto with_input_names = [&](std::string message) {
    for (auto at = message.find(copy.path()); at != std::string::npos;
         at = message.find(copy.path(), at + inputs.size()))
      message.replace(at, copy.path().size(), inputs);
    return message;
  };
  try {
    Written written = import_samples(settings, copy.path());
    std::ranges::transform(written.notes, written.notes.begin(), with_input_names);
    for (auto& [name, origin] : written.origins) origin = with_input_names(origin);
    written.notes.insert(written.notes.end(), copy.notes().begin(), copy.notes().end());
    if (files.size() > 1)
      for (std::string& note : source_notes(arrays)) written.notes.push_back(std::move(note));
    return skipped.report(written);
  } catch (const Error& cause) {
    const Error error = with_contents(cause, {copy.path()}, kNumpyPattern);
    throw Error(error.fault(), with_input_names(error.what()), with_input_names(error.hint()));
  }
}

}  // namespace

const DataTool kNumpyImporter{"numpy", "NumPy arrays in .npy or .npz files", kNumpySettings, import_numpy};

}  // namespace lockstep::data
