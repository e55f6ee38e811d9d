#include "data/schema/split_tensors.h"

#include <algorithm>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/image/image_tree.h"
#include "data/split_names.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

std::vector<std::string> names_in_split(const SplitLocation& place) {
  std::vector<std::string> names;
  for (const auto& each : place.tensors) names.push_back(each.name);
  return names;
}

bool can_be_samples(const Hdf5Storage& storage, int sample_axes) {
  return storage.dtype && storage.shape.rank() >= sample_axes;
}

Error unlike_rows(const StoredTensor& tensor, std::int64_t samples) {
  return {
      Fault::data,
      fmt::format("{} has {} rows, but there are {} samples", tensor.where, tensor.rows, samples),
      tensor.matlab
          ? "put the samples along the last axis, as in x = x', because MATLAB stores axes in reverse order"
          : "create the file again with one row per sample in every tensor of the split"};
}

/// Removes a first choice for the input that is one number per sample, such as a position `x`, if another
/// common name has more. Returns its name, or an empty string.
std::string drop_scalar_input(const Hdf5File& file, SplitLocation& place, const WantedTensors& wanted) {
  const auto is_input = [](const PlacedTensor& each) {
    return is_sample_name(each.name) && !is_target_name(each.name);
  };
  if (!wanted.input.empty() || std::ranges::count_if(place.tensors, is_input) < 2) return {};
  const auto has_more = [&](const PlacedTensor& each) {
    if (!is_input(each) || !file.has_dataset(each.path)) return false;
    const Hdf5Storage storage = file.dataset(each.path).storage();
    return storage.dtype && storage.shape.rank() > wanted.sample_axes;
  };
  const int found = find_named(names_in_split(place), "", input_names());
  if (found < 0 || std::ranges::none_of(place.tensors, has_more)) return {};
  const auto chosen = place.tensors.begin() + found;
  if (has_more(*chosen) || !file.has_dataset(chosen->path) || chosen->name == wanted.target) return {};
  std::string name = chosen->name;
  place.tensors.erase(chosen);
  return name;
}

/// A split that is part of the names, as in "x_train", has only tensors with common names. This adds one that
/// the user has named, such as "spectra_train".
void add_named_tensor(const Hdf5File& file, SplitLocation& place, const std::string& given) {
  if (given.empty() || place.group != "/" || place.tensors.empty() ||
      find_named(names_in_split(place), given, {}) >= 0)
    return;
  const SplitKind split = parse_tensor_name(place.tensors.front().path.substr(1)).kind;
  for (const std::string& name : file.datasets()) {
    const SplitTensorName parts = parse_tensor_name(name);
    if (split != SplitKind::none && parts.kind == split && parts.tensor == parse_tensor_name(given).tensor)
      place.tensors.push_back({"/" + name, parts.tensor});
  }
}

/// Where input and target are known, what has other rows than they only lies beside them.
class Opened {
 public:
  Opened(const SplitLocation& place, const WantedTensors& wanted) {
    const auto names = names_in_split(place);
    input_ = find_named(names, wanted.input, input_names());
    target_ = find_named(names, wanted.target, target_names());
    if (input_ < 0 && target_ >= 0 && names.size() == 2) input_ = 1 - target_;
  }
  [[nodiscard]] bool counts(int index) const { return index == input_ || index == target_; }
  [[nodiscard]] bool is_target(int index) const { return index == target_; }
  [[nodiscard]] bool known() const { return input_ >= 0 || target_ >= 0; }
  /// How many samples there are. MATLAB stores tables on their side: then the labels tell.
  [[nodiscard]] std::int64_t samples(const Hdf5File& file, const SplitLocation& place) const {
    const auto storage_of = [&](int index) {
      return file.dataset(place.tensors[static_cast<std::size_t>(index)].path).storage();
    };
    const Shape first = storage_of(input_ >= 0 ? input_ : std::max(target_, 0)).shape;
    const std::int64_t rows = first.rank() == 0 ? 1 : first[0];
    if (input_ < 0 || target_ < 0 || first.rank() != 2) return rows;
    const std::int64_t labels = storage_of(target_).shape.count();
    return rows != labels && first[1] == labels ? labels : rows;
  }

 private:
  int input_ = -1, target_ = -1;
};

}  // namespace

int find_named(std::span<const std::string> names, const std::string& given,
               std::span<const char* const> usual) {
  const auto position = [&](const std::string& wanted, bool exact) {
    const auto found = std::ranges::find_if(names, [&](const std::string& name) {
      return exact ? name == wanted : parse_tensor_name(name).tensor == parse_tensor_name(wanted).tensor;
    });
    return found == names.end() ? -1 : static_cast<int>(found - names.begin());
  };
  if (!given.empty()) return position(given, true) >= 0 ? position(given, true) : position(given, false);
  for (const bool exact : {true, false}) {
    for (const char* name : usual) {
      if (const int index = position(name, exact); index >= 0) return index;
    }
  }
  return -1;
}

std::optional<SplitLocation> locate_tensors(const Hdf5File& file, const std::string& split,
                                            const WantedTensors& wanted) {
  std::optional<SplitLocation> place = find_split(file, split);
  const bool has_path =
      wanted.input.starts_with('/') && wanted.input.rfind('/') > 0 && file.has_dataset(wanted.input);
  const bool is_default = split == "train" || split == "/";
  if (!has_path || !is_default || find_split(file, "train")) return place;
  place = {"/", {{wanted.input, wanted.input}}};
  if (!wanted.target.empty()) place->tensors.push_back({wanted.target, wanted.target});
  return place;
}

SplitTensors open_tensors(const Hdf5File& file, SplitLocation place, const WantedTensors& wanted,
                          BlockCache& cache) {
  SplitTensors split;
  for (const std::string& given : {wanted.input, wanted.target}) add_named_tensor(file, place, given);
  if (std::string dropped = drop_scalar_input(file, place, wanted); !dropped.empty())
    split.beside.push_back(std::move(dropped));
  const Opened roles(place, wanted);
  const auto open = [&](std::size_t i) {
    const auto& [path, name] = place.tensors[i];
    return roles.is_target(static_cast<int>(i)) ? open_target(file, path, name, cache, wanted.sample_axes)
                                                : open_tensor(file, path, name, cache, wanted.sample_axes);
  };
  if (place.tensors.empty()) return split;
  const std::int64_t samples = wanted.sample_axes == 0 ? 1 : roles.samples(file, place);
  for (std::size_t i = 0; i < place.tensors.size(); ++i) {
    const auto& [path, name] = place.tensors[i];
    const bool counts = roles.counts(static_cast<int>(i));
    if (!counts && roles.known() && !file.has_dataset(path)) {
      split.beside.insert(split.beside.begin(), name + " (unreadable, see `lockstep data info`)");
      continue;
    }
    if (!counts && roles.known() && !can_be_samples(file.dataset(path).storage(), wanted.sample_axes)) {
      split.beside.push_back(name);
      continue;
    }
    StoredTensor tensor = open(i);
    if (counts && tensor.rows != samples && tensor.spec.shape == Shape{samples}) transpose_table(tensor);
    const bool fits = tensor.rows == samples;
    if (!fits && counts) throw unlike_rows(tensor, samples);
    if (!fits && !roles.known())
      throw Error(Fault::data, unlike_rows(tensor, samples).what(),
                  "set data.input and data.target to two of: " + abbreviated_list(names_in_split(place), 10));
    if (fits) split.tensors.push_back(std::move(tensor));
    if (fits) continue;
    const std::string mismatch = fmt::format(" (of shape {}, but there are {} samples)",
                                             file.dataset(path).storage().shape.text(), samples);
    split.beside.push_back(is_box_name(name) ? name + mismatch : name);
  }
  return split;
}

}  // namespace lockstep::data
