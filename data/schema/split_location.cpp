#include "data/schema/split_location.h"

#include <algorithm>
#include <set>

#include <spdlog/fmt/fmt.h>

#include "data/name_words.h"
#include "data/schema/cf/cf_conventions.h"
#include "data/schema/files/file_survey.h"
#include "data/split_names.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

std::string inside(const std::string& group, const std::string& name) {
  return group.ends_with('/') ? group + name : group + "/" + name;
}

SplitLocation group_place(const Hdf5File& file, const std::string& group) {
  SplitLocation place{group, {}};
  for (const auto& name : sample_datasets(file, group)) place.tensors.push_back({inside(group, name), name});
  return place;
}

/// "x_train" names a split only when the rest is a name of inputs or targets: "latest" does not.
SplitKind split_of_tensor(const std::string& name) {
  const auto parts = parse_tensor_name(name);
  return is_sample_name(parts.tensor) ? parts.kind : SplitKind::none;
}

/// MATLAB keeps what its cells point to in such groups.
bool is_hidden(const std::string& group) { return group.starts_with('#'); }

/// The files that may differ in their splits.
std::vector<std::string> distinct_files(const std::vector<std::string>& files) {
  const auto survey = FileSurvey::find(files);
  return survey ? survey->distinct_paths() : expand_globs(files);
}

/// Points out a file such as "valid_x.h5" among other training files.
std::string held_out_hint(const std::vector<std::string>& paths) {
  const auto is_held_out = [](const std::string& path) {
    for (const std::string& word : name_words(path.substr(path.rfind('/') + 1)))
      if (split_kind(word) != SplitKind::none) return split_kind(word) != SplitKind::train;
    return false;
  };
  const auto found = std::ranges::find_if(paths, is_held_out);
  if (found == paths.end() || std::ranges::all_of(paths, is_held_out)) return {};
  return fmt::format(", including '{}'; to hold files out, move them from data.files to eval.files", *found);
}

std::string group_path(const std::string& split) {
  if (split.empty() || split == "/") return "/";
  return split.starts_with('/') ? split : "/" + split;
}

}  // namespace

std::optional<SplitLocation> find_split(const Hdf5File& file, const std::string& name) {
  if (const auto group = group_path(name); file.has_group(group)) return group_place(file, group);
  const SplitKind kind = split_kind(name);
  const auto datasets = file.datasets();
  // A group that cannot be opened is still the split: reading it reports the reason.
  for (const auto& each : datasets) {
    const bool named =
        "/" + each == group_path(name) || (kind != SplitKind::none && split_kind(each) == kind);
    if (named && !file.has_dataset("/" + each)) return SplitLocation{"/", {{"/" + each, each}}};
  }
  if (kind == SplitKind::none) return {};
  for (const auto& group : file.groups()) {
    if (split_kind(group) == kind) return group_place(file, "/" + group);
  }
  SplitLocation place{"/", {}};
  for (const auto& tensor : datasets) {
    if (split_of_tensor(tensor) == kind)
      place.tensors.push_back({"/" + tensor, parse_tensor_name(tensor).tensor});
  }
  if (place.tensors.empty()) return {};
  // Boxes and their flag accompany an input. They come last, because the first tensor is the default field.
  if (std::ranges::all_of(place.tensors, is_target_name, &PlacedTensor::name)) return place;
  for (const auto& tensor : datasets) {
    const SplitTensorName parts = parse_tensor_name(tensor);
    if (parts.kind == kind && (is_box_name(tensor) || is_labelled_flag_name(tensor)))
      place.tensors.push_back({"/" + tensor, parts.tensor});
  }
  return place;
}

bool has_split(const std::vector<std::string>& files, const std::string& name) {
  return std::ranges::any_of(distinct_files(files), [&](const std::string& path) {
    return find_split(Hdf5File::open(path), name).has_value();
  });
}

bool holds_samples(const Hdf5File& file, const std::string& split) {
  const auto place = find_split(file, split);
  return place && std::ranges::any_of(place->tensors, [](const PlacedTensor& each) {
           return each.name == "tokens" || is_sample_name(each.name);
         });
}

std::vector<std::string> splits_of(const Hdf5File& file) {
  std::set<std::string> splits;
  for (const auto& group : file.groups()) {
    if (!is_hidden(group) && !file.datasets("/" + group).empty()) splits.insert(group);
  }
  for (const auto& tensor : file.datasets()) {
    if (split_kind(tensor) != SplitKind::none && !file.has_dataset("/" + tensor)) splits.insert(tensor);
    const SplitKind kind = split_of_tensor(tensor);
    if (kind != SplitKind::none) splits.insert(std::string(split_name(kind)));
    if (kind == SplitKind::none && is_sample_name(tensor)) splits.insert("/");
  }
  if (splits.empty() && !file.datasets().empty()) splits.insert("/");
  const auto holds = [&](const std::string& split) { return holds_samples(file, split); };
  if (splits.size() > 1 && std::ranges::any_of(splits, holds))
    std::erase_if(splits, [&](const std::string& split) {
      return split_kind(split) == SplitKind::none && !holds(split);
    });
  return {splits.begin(), splits.end()};
}

std::vector<std::string> splits_of_files(const std::vector<std::string>& files) {
  std::set<std::string> all;
  for (const auto& path : distinct_files(files)) {
    for (auto& split : splits_of(Hdf5File::open(path))) all.insert(std::move(split));
  }
  return {all.begin(), all.end()};
}

ChosenSplit choose_training_split(const std::vector<std::string>& files, const std::string& wanted) {
  if (has_split(files, wanted)) return {wanted, ""};
  const auto splits = splits_of_files(files);
  if (splits.size() != 1 || split_kind(splits.front()) != SplitKind::none) return {wanted, ""};
  if (splits.front() != "/")
    return {splits.front(), fmt::format("training reads '{}', the only split", splits.front())};
  const auto survey = FileSurvey::find(files);
  return {"/", "the data has no splits: training reads all samples" +
                   held_out_hint(survey ? survey->paths() : expand_globs(files))};
}

ChosenSplit choose_evaluation_split(const std::vector<std::string>& files, const std::string& wanted,
                                    const std::string& trained) {
  if (wanted == trained)
    return {wanted, fmt::format("evaluation reads the training data, split '{}'", wanted)};
  if (has_split(files, wanted)) return {wanted, ""};
  auto splits = splits_of_files(files);
  std::erase_if(splits, [&](const std::string& split) {
    return split == trained ||
           (split_kind(split) != SplitKind::none && split_kind(split) == split_kind(trained));
  });
  const auto usual = std::ranges::find(splits, SplitKind::validation, split_kind);
  const auto chosen = usual != splits.end() ? usual : splits.begin();
  if (splits.empty()) return {trained, "there is no other split: evaluation reads the training data"};
  if (usual == splits.end() && splits.size() > 1) return {wanted, ""};
  return {*chosen, fmt::format("there is no split '{}': evaluation reads '{}'", wanted, *chosen)};
}

ChosenSplit choose_held_out_split(const std::vector<std::string>& files, const std::string& wanted) {
  if (has_split(files, wanted)) return {wanted, ""};
  const auto splits = splits_of_files(files);
  if (splits.size() == 1) return {splits.front(), ""};
  return splits.empty() ? ChosenSplit{wanted, ""} : choose_evaluation_split(files, wanted, "train");
}

}  // namespace lockstep::data
