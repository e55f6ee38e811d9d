#include "data/annotations/dataset_files.h"

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <tuple>

#include <spdlog/fmt/fmt.h>

#include "core/config/yaml_text.h"
#include "core/error.h"
#include "core/excerpt.h"
#include "data/annotations/annotations.h"
#include "data/name_words.h"
#include "data/numbers.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kMostDatasetYamlBytes = 1U << 20;
constexpr std::size_t kMostSplitListBytes = 256U << 20;

bool is_yaml_file(const std::string& path) {
  return annotation_extension(path) == ".yaml" || annotation_extension(path) == ".yml";
}

/// Empty for a YAML file without the key `names`, which belongs to something else.
std::vector<YamlLeaf> dataset_yaml(const std::string& path) {
  const std::string text = read_annotation_text(path);
  if (text.size() > kMostDatasetYamlBytes) return {};
  const auto names_key = [](std::string_view line) {
    return line.find("names") != std::string_view::npos && line.find(':') != std::string_view::npos;
  };
  if (std::ranges::none_of(split_at(text, "\n"), names_key)) return {};
  try {
    return yaml_leaves(text, path);
  } catch (const Error& error) {
    throw Error(Fault::data, error.what(),
                "repair the file; only its keys names, train, val and test are needed");
  }
}

ClassFile yaml_classes(const std::string& path) {
  constexpr std::string_view kMapped = "names.";
  ClassFile file{.path = path, .names = {}};
  for (const YamlLeaf& leaf : dataset_yaml(path)) {
    file.keypoints = file.keypoints || leaf.path == "kpt_shape";
    if (leaf.path == "names")
      for (const YamlScalar& item : leaf.value.items) file.names.push_back(single_spaced(item.text));
    if (!leaf.path.starts_with(kMapped) || leaf.value.items.empty()) continue;
    const double index = annotation_number(leaf.path.substr(kMapped.size())).value_or(-1);
    if (index < 0 || index >= static_cast<double>(kMostAnnotatedClasses) || index != std::floor(index))
      throw Error(Fault::data, fmt::format("{}: '{}' is not a class index", leaf.origin, excerpt(leaf.path)),
                  "write the classes as names: {0: cat, 1: dog}");
    const auto at = static_cast<std::size_t>(index);
    file.names.resize(std::max(file.names.size(), at + 1));
    file.names[at] = single_spaced(leaf.value.items.front().text);
  }
  return file;
}

ClassFile listed_classes(const std::string& path) {
  ClassFile file{.path = path, .names = {}};
  const std::string text = read_annotation_text(path, kMostDatasetYamlBytes);
  for (const std::string_view line : split_at(text, "\n"))
    if (std::string name = single_spaced(line); !name.empty()) file.names.push_back(std::move(name));
  return file;
}

/// A list of images, or a directory, with the split that it defines.
struct SplitSource {
  bool combined;  ///< VOC's trainval.txt, which counts only for images that no other list has
  SplitKind split;
  std::string file;
  std::string directory = {};  ///< empty: `file` is a list
};

/// VOC also has a list per class (cat_train.txt) and lists for other tasks.
void add_split_list(const std::string& path, std::vector<SplitSource>& sources) {
  const std::filesystem::path file(path);
  std::vector<std::string> words = name_words(file.stem().string());
  std::erase(words, "autosplit");
  if (words.size() != 1 || split_in_name(words[0]) == SplitKind::none) return;
  if (file.parent_path().parent_path().filename() == "ImageSets" && file.parent_path().filename() != "Main")
    return;
  sources.push_back({words[0] == "trainval", split_in_name(words[0]), path});
}

void add_yaml_splits(const std::string& path, std::vector<SplitSource>& sources) {
  for (const YamlLeaf& leaf : dataset_yaml(path)) {
    const SplitKind split = split_kind(leaf.path);
    for (const YamlScalar& item : leaf.value.items) {
      // Roboflow writes ../train/images for train/images.
      std::string place = item.text.substr(std::min(item.text.find_first_not_of("./"), item.text.size()));
      while (place.ends_with('/')) place.pop_back();
      if (split == SplitKind::none || place.empty()) continue;
      const std::filesystem::path list = std::filesystem::path(path).parent_path() / place;
      if (std::error_code unknown;
          place.ends_with(".txt") && std::filesystem::is_regular_file(list, unknown)) {
        sources.push_back({false, split, list.string()});
      } else {
        sources.push_back({false, split, path, "/" + place + "/"});
      }
    }
  }
}

std::vector<std::size_t> images_of_source(const SplitSource& source, const ImageIndex& images) {
  std::vector<std::size_t> found;
  if (source.directory.empty()) {
    const std::string text = read_annotation_text(source.file, kMostSplitListBytes);
    for (std::string_view rest = text; !rest.empty();) {
      const std::string_view line = rest.substr(0, rest.find('\n'));
      rest.remove_prefix(std::min(rest.size(), line.size() + 1));
      const std::string name = single_spaced(line);
      // A label file of an image such as train1.jpg has no line that names an image.
      if (!images.has_name(name)) continue;
      if (const auto image = images.find(name, source.file)) found.push_back(*image);
    }
    return found;
  }
  for (std::size_t image = 0; image < images.size(); ++image)
    if (("/" + images.relative_path(image)).find(source.directory) != std::string::npos)
      found.push_back(image);
  return found;
}

/// labelImg writes a classes.txt into each directory. One further up may belong to another dataset.
bool is_counterpart(const std::filesystem::path& path, const std::filesystem::path& of) {
  return !is_yaml_file(path.string()) && path.filename() == of.filename() &&
         std::distance(path.begin(), path.end()) == std::distance(of.begin(), of.end());
}

}  // namespace

bool may_name_classes(const std::string& path) {
  const std::string name = to_lower_ascii(std::filesystem::path(path).filename().string());
  return is_yaml_file(path) || name.ends_with(".names") || name == "classes.txt" || name == "labels.txt" ||
         name == "names.txt" || name == "_darknet.labels";
}

ClassFile read_class_file(const std::vector<std::string>& files) {
  ClassFile first;
  for (const std::string& path : files) {
    if (!first.names.empty() && !is_counterpart(path, first.path)) continue;
    ClassFile file = is_yaml_file(path) ? yaml_classes(path) : listed_classes(path);
    const auto [own, other] = std::ranges::mismatch(file.names, first.names);
    if (own != file.names.end() && other != first.names.end())
      throw Error(Fault::data,
                  fmt::format("class {} is '{}' in '{}', but '{}' in '{}'", own - file.names.begin(),
                              excerpt(*other), first.path, excerpt(*own), path),
                  "number the classes alike in all label files, or pass the right list as --labels");
    if (file.names.size() > first.names.size()) first = std::move(file);
  }
  return first;
}

std::vector<SplitKind> read_split_lists(const std::vector<std::string>& files, const ImageIndex& images,
                                        std::vector<std::string>& notes) {
  std::vector<SplitSource> sources;
  for (const std::string& path : files) {
    if (is_yaml_file(path)) add_yaml_splits(path, sources);
    if (annotation_extension(path) == ".txt") add_split_list(path, sources);
  }
  std::ranges::stable_sort(sources, {},
                           [](const SplitSource& each) { return std::tuple(each.combined, each.split); });
  std::vector<SplitKind> splits(images.size(), SplitKind::none);
  std::vector<std::string> used;
  for (const SplitSource& source : sources) {
    std::int64_t assigned = 0, taken = 0;
    for (const std::size_t image : images_of_source(source, images)) {
      assigned += splits[image] == SplitKind::none ? 1 : 0;
      if (splits[image] == SplitKind::none) splits[image] = source.split;
      taken += splits[image] != source.split ? 1 : 0;
    }
    if (assigned > 0 && std::ranges::find(used, source.file) == used.end()) used.push_back(source.file);
    if (taken > 0 && !source.combined)
      notes.push_back(
          fmt::format("'{}': {} image(s) of the {} split are also in another split, and stay only there",
                      source.file, taken, split_name(source.split)));
  }
  if (!used.empty()) notes.push_back("the splits are defined by " + abbreviated_list(used));
  return splits;
}

}  // namespace lockstep::data
