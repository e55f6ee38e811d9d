#include "data/hdf5/numpy_hdf5.h"

#include <algorithm>
#include <cerrno>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <iterator>
#include <map>
#include <utility>

#include <unistd.h>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/hdf5/hdf5_types.h"
#include "data/io/partial_file.h"
#include "data/name_words.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

using NumpyParts = std::vector<const NumpyArray*>;

Shape concatenated_shape(const NumpyParts& parts) {
  const NumpyArray& first = *parts.front();
  std::vector<std::int64_t> extents(first.header.shape.extents().begin(), first.header.shape.extents().end());
  std::int64_t rows = 0;
  for (const NumpyArray* part : parts) {
    extents[0] = part->header.shape[0];
    if (part->dtype() != first.dtype() || part->header.shape != Shape(extents) ||
        __builtin_add_overflow(rows, extents[0], &rows)) {
      throw Error(
          Fault::data,
          fmt::format("cannot concatenate '{}' ({} {}) and '{}' ({} {})", first.where, first.header.descr,
                      first.header.shape.text(), part->where, part->header.descr, part->header.shape.text()),
          "save all parts with the same dtype and sample shape; pass a file of labels with --labels");
    }
  }
  extents[0] = rows;
  return Shape(extents);
}

void copy_class_names(Hdf5File& file, const NumpyParts& parts) {
  const auto names = parts.front()->read_texts();
  for (const NumpyArray* part : parts) {
    if (part->read_texts() == names) continue;
    throw Error(Fault::data, fmt::format("'{}' differs from '{}'", part->where, parts.front()->where),
                "number the classes the same way in all files");
  }
  file.set_attribute("/", "class_names", fmt::format("{}", fmt::join(names, "\n")));
}

void copy_numpy_parts(Hdf5File& file, const std::string& name, const NumpyParts& parts) {
  const Shape shape = concatenated_shape(parts);
  for (auto slash = name.find('/', 1); slash != std::string::npos; slash = name.find('/', slash + 1))
    if (!file.has_group(name.substr(0, slash))) file.make_group(name.substr(0, slash));
  if (parts.front()->is_text()) {
    if (name == "class_names") return copy_class_names(file, parts);
    std::vector<std::string> texts;
    for (const NumpyArray* part : parts) std::ranges::move(part->read_texts(), std::back_inserter(texts));
    return file.write_texts(name, texts);
  }
  Hdf5Array dataset = file.make_dataset(name, *parts.front()->dtype(), shape);
  std::int64_t written = 0;
  for (const NumpyArray* part : parts) {
    part->read_rows([&](std::int64_t rows, FlatSpan values) {
      dataset.write_rows(written, rows, values);
      written += rows;
    });
  }
}

std::string sole_array_name(const std::string& path) {
  // The folder is ignored because stage-in does not preserve it.
  const auto [split, tensor] = parse_file_name(std::filesystem::path(path).filename().string());
  const std::string name =
      is_sample_name(tensor) || is_box_name(tensor) ? parse_tensor_name(tensor).tensor : "data";
  return split == SplitKind::none ? name : fmt::format("{}/{}", split_name(split), name);
}

}  // namespace

std::string file_stem(const std::string& path) {
  return std::filesystem::path(without_compression_suffix(path)).stem().string();
}

SplitTensorName parse_file_name(const std::string& path) {
  SplitTensorName result{split_kind(std::filesystem::path(path).parent_path().filename().string()),
                         file_stem(path)};
  bool target = false;
  const auto words = name_words(file_stem(path));
  const bool has_sample_name = std::ranges::any_of(words, is_sample_name);
  for (const std::string& word : words) {
    if (split_kind(word) != SplitKind::none) result.kind = split_kind(word);
    if (has_sample_name ? !is_sample_name(word) : !is_box_name(word)) continue;
    const SplitTensorName part = parse_tensor_name(word);
    if (part.kind != SplitKind::none) result.kind = part.kind;
    if (!target) result.tensor = part.tensor;  // "y_data" is a target
    target = target || is_target_name(word);
  }
  return result;
}

NumpyCopy::NumpyCopy(const std::string& folder) : path_(folder + "/lockstep-numpy-XXXXXX") {
  const int descriptor = ::mkstemp(path_.data());
  if (descriptor < 0) {
    throw Error(Fault::data,
                fmt::format("cannot create a temporary copy of the NumPy arrays in '{}': {}", folder,
                            std::strerror(errno)),
                "convert them once with `lockstep data import numpy`, into a writable directory");
  }
  ::close(descriptor);
  remove_when_interrupted(path_);
}

// Delegating makes the destructor run if the body throws.
NumpyCopy::NumpyCopy(const std::vector<NumpyArray>& arrays, const std::string& folder) : NumpyCopy(folder) {
  std::map<std::string, NumpyParts> datasets;
  for (const NumpyArray& array : arrays) {
    const Shape& shape = array.header.shape;
    const bool supported = array.dtype() || array.is_text();
    if (supported && shape.rank() > 0 && shape.count() > 0) {
      datasets[array.name].push_back(&array);
      continue;
    }
    const std::string what =
        fmt::format("'{}' (dtype '{}', shape {})", array.where, array.header.descr, shape.text());
    if (arrays.size() == 1 || (!supported && is_sample_name(array.name.substr(array.name.rfind('/') + 1)))) {
      throw Error(
          Fault::data, what + " does not contain rows of real numbers or strings",
          "convert it with array.astype('float32') or array.astype(str); pickled objects are never loaded");
    }
    notes_.push_back("skipped " + what);
  }
  Hdf5File file = Hdf5File::create(path_);
  for (const auto& [name, parts] : datasets) copy_numpy_parts(file, name, parts);
  file.flush();
}

NumpyCopy::~NumpyCopy() { ::unlink(path_.c_str()); }

std::shared_ptr<Hdf5File::State> open_numpy_as_hdf5(const std::string& path) {
  struct Cached {
    std::pair<std::filesystem::file_time_type, std::uintmax_t> version;
    std::shared_ptr<Hdf5File::State> file;
  };
  const Hdf5Guard guard;
  // Never destroyed, because closing a file needs other static objects.
  static auto& cache = *new std::map<std::string, Cached>;
  std::error_code ignored;
  const std::pair version(std::filesystem::last_write_time(path, ignored),
                          std::filesystem::file_size(path, ignored));
  Cached& cached = cache[path];
  if (cached.file && cached.version == version) return cached.file;

  std::vector<NumpyArray> arrays = list_numpy_arrays(path);
  if (arrays.front().name.empty()) arrays.front().name = sole_array_name(path);
  const std::string folder = std::filesystem::temp_directory_path(ignored).string();
  const NumpyCopy copy(arrays, folder.empty() ? "/tmp" : folder);
  Hdf5Handle handle = open_to_read(copy.path());
  if (!handle.valid()) {
    throw Error(Fault::data, fmt::format("cannot open the temporary copy of '{}': {}", path, hdf5_reason()),
                "convert it once with `lockstep data import numpy`");
  }
  cached = {version, std::make_shared<Hdf5File::State>(path, std::move(handle), true)};
  return cached.file;
}

}  // namespace lockstep::data
