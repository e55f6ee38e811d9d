#include "data/image/image_listing.h"

#include <algorithm>
#include <cctype>
#include <filesystem>
#include <map>
#include <optional>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/text.h"
#include "data/image/image_labels.h"
#include "data/image/image_tree.h"
#include "data/image/split_folders.h"
#include "data/image/tidy_tree.h"
#include "data/name_words.h"
#include "data/text/label_text.h"

namespace lockstep::data {
namespace {

/// -1 when the text is no whole number.
std::int64_t whole_number(const std::string& text) {
  return std::max<std::int64_t>(parse_number<std::int64_t>(text).value_or(-1), -1);
}

/// Images with the names of their classes, each kept once.
struct Named {
  std::map<std::string, std::int32_t> classes;  ///< name and number, in order of appearance
  std::vector<ListedImage> images;

  std::int32_t number_of(const std::string& name) {
    return classes.try_emplace(name, static_cast<std::int32_t>(classes.size())).first->second;
  }
  void add(const ImageTree& folder, const std::string& image, std::int32_t label) {
    images.push_back({folder.path + "/" + image, label});
  }
  void merge_spellings(bool keeps_case, std::vector<std::string>& notes) {
    std::vector<std::string> names;
    for (const auto& [name, number] : classes) names.push_back(name);
    const std::vector<std::string> kept = merged_classes(names, keeps_case, notes);
    if (kept == names) return;
    std::vector<std::int32_t> merged(classes.size());
    for (const auto& [name, number] : std::exchange(classes, {}))
      merged[static_cast<std::size_t>(number)] = number_of(kept[find_class(kept, name)]);
    for (ListedImage& image : images) image.label = merged[static_cast<std::size_t>(image.label)];
  }
};

class Lister {
 public:
  Lister(const std::string& root, const std::string& labels) : root_(root), source_(labels) {
    while (root_.size() > 1 && root_.ends_with('/')) root_.pop_back();
  }
  ImageListing list(const LabelColumns& columns);

 private:
  void read_labels(const ImageTree& tree, const LabelColumns& columns);
  void find_labels(const ImageTree& tree, const ImageTree& training, const std::vector<std::string>& others,
                   const LabelColumns& columns);
  void add_split(const SplitFolder& split);
  Named by_folders(const ImageTree& folder);
  Named by_labels(const ImageTree& folder);
  void note_unlabelled(const ImageTree& folder, const std::string& split);
  void name_classes(const Named& train, bool by_value);
  std::vector<std::int32_t> numbers_of(const Named& named, const ImageTree& folder);
  std::int32_t label_of(const std::string& name) const;
  void note_missing(const ListedSplit& split);

  std::string root_;
  std::string source_;
  bool keeps_case_ = false;
  std::optional<ImageLabels> labels_;
  std::map<std::string, std::int32_t> label_of_class_;  ///< by visible_form()
  ImageListing listing_;
};

/// Folders such as "images" and "masks" hold the same things twice.
void refuse_kinds_of_file(const ImageTree& folder) {
  std::vector<std::string> kinds;
  for (const auto& below : folder.folders)
    if (names_a_kind_of_file(below.name) && below.count() > 0) kinds.push_back(below.name);
  if (kinds.size() < 2) return;
  throw Error(Fault::data,
              fmt::format("the subdirectories of '{}' do not look like classes: {}", folder.path,
                          abbreviated_list(kinds)),
              "pass the image directory as --input and the label list as --labels, or the mask directory as "
              "--masks; within a class directory, keep only one of them");
}

void note_masks(const ListedSplit& split, std::vector<std::string>& notes) {
  std::vector<std::string> masks;
  for (const ListedImage& image : split.images)
    if (has_word(std::filesystem::path(image.path).stem().string(), {"mask"})) masks.push_back(image.path);
  if (masks.empty() || masks.size() == split.images.size()) return;
  notes.push_back(
      fmt::format("{} of the {} samples in the {} split are named like masks, such as '{}'; masks belong in "
                  "a directory for --masks",
                  masks.size(), split.images.size(), split.name, masks.front()));
}

Named Lister::by_folders(const ImageTree& folder) {
  Named named;
  for (const auto& below : folder.folders) {
    refuse_kinds_of_file(below);
    const std::int32_t label = named.number_of(below.name);
    below.each([&](const ImageTree& here, const std::string& image) { named.add(here, image, label); });
  }
  if (!folder.folders.empty() && !folder.images.empty()) {
    listing_.notes.push_back(fmt::format("skipped images in '{}' that are not in a class directory: {}",
                                         folder.path, abbreviated_list(folder.images)));
  }
  return named;
}

Named Lister::by_labels(const ImageTree& folder) {
  Named named;
  std::vector<std::string> unnamed;
  if (!labels_) return named;
  folder.each([&](const ImageTree& here, const std::string& image) {
    const std::string path = here.path + "/" + image;
    const std::string label = labels_->class_of(path.substr(root_.size() + 1));
    if (label != " " && trim_invisible(label).empty()) {  // character recognition has the class " "
      unnamed.push_back(image);
    } else {
      named.add(here, image, named.number_of(label));
    }
  });
  if (!named.images.empty() && !unnamed.empty()) {
    listing_.notes.push_back(fmt::format("'{}' has no label for {} images in '{}', which are skipped: {}",
                                         source_, unnamed.size(), folder.path, abbreviated_list(unnamed)));
  }
  return named;
}

/// Test images of competitions are published without classes; others must have them.
void Lister::note_unlabelled(const ImageTree& folder, const std::string& split) {
  const std::string what = fmt::format("'{}' has no class directories and no labels for its {} images",
                                       folder.path, folder.count());
  if (split == "test" && folder.count() > 0) {
    listing_.notes.push_back(what + ", so it is skipped (use --labels to provide a label list)");
    listing_.has_splits = false;
    return;
  }
  throw Error(Fault::data, what,
              "put each class in its own directory, or use --labels with a file of 'file name, class' lines; "
              "if the file names start with the class, use --labels names");
}

/// Folders are sorted as text, as torchvision does; numbers of a list by their value.
void Lister::name_classes(const Named& train, bool by_value) {
  auto& names = listing_.class_names;
  for (const auto& [name, number] : train.classes) names.push_back(name);
  if (names.size() == 1) listing_.notes.push_back("all images belong to one class, '" + names[0] + "'");
  const bool numbers = std::ranges::all_of(names, [](const auto& name) { return whole_number(name) >= 0; });
  if (numbers && by_value) std::ranges::stable_sort(names, {}, whole_number);
  for (const auto& name : names)
    label_of_class_.emplace(visible_form(name), static_cast<std::int32_t>(label_of_class_.size()));
  for (std::size_t i = 0; numbers && i < names.size(); ++i) {
    if (whole_number(names[i]) == static_cast<std::int64_t>(i)) continue;
    listing_.notes.push_back(
        fmt::format("labels follow the sort order of the class names: label {} is class '{}'", i, names[i]));
    return;
  }
}

/// By name, also when a list puts numbers behind it ("n03995372 85 1 499 272"). -1: no class of training.
std::int32_t Lister::label_of(const std::string& name) const {
  auto found = label_of_class_.find(visible_form(name));
  const std::size_t space = labels_ ? name.find(' ') : std::string::npos;
  if (found == label_of_class_.end() && space != std::string::npos && std::isdigit(name[space + 1]) != 0)
    found = label_of_class_.find(visible_form(name.substr(0, space)));
  if (found != label_of_class_.end()) return found->second;
  const std::size_t caseless = find_class(listing_.class_names, name);
  return keeps_case_ || caseless == listing_.class_names.size() ? -1 : static_cast<std::int32_t>(caseless);
}

/// The label of each of the named classes. A list may count the classes of training from 0.
std::vector<std::int32_t> Lister::numbers_of(const Named& named, const ImageTree& folder) {
  std::vector<std::int32_t> labels(named.classes.size());
  std::vector<std::int32_t> counted(named.classes.size());
  std::vector<std::string> unknown;
  const auto classes = static_cast<std::int64_t>(listing_.class_names.size());
  bool in_range = labels_ && named.classes.contains("0");
  for (const auto& [name, number] : named.classes) {
    const auto at = static_cast<std::size_t>(number);
    const std::int64_t value = whole_number(name);
    in_range = in_range && value >= 0 && value < classes;
    counted[at] = static_cast<std::int32_t>(value);
    labels[at] = label_of(name);
    if (labels[at] < 0) unknown.push_back(name);
  }
  if (unknown.empty()) return labels;
  if (in_range && unknown.size() == labels.size()) {
    listing_.notes.push_back(
        fmt::format("the labels in '{}' are read as 0-based indices of the training classes: 0 is '{}'",
                    source_, listing_.class_names[0]));
    return counted;
  }
  throw Error(Fault::data,
              fmt::format("'{}' has classes that are not in the training split: {}", folder.path,
                          abbreviated_list(unknown)),
              "rename, move or remove these classes; every class needs training images. If they are sites "
              "that hold the classes, name them part1, part2 and so on");
}

/// Names the classes that a split has no images of.
void Lister::note_missing(const ListedSplit& split) {
  std::vector<bool> seen(listing_.class_names.size(), false);
  for (const auto& image : split.images) seen[static_cast<std::size_t>(image.label)] = true;
  std::vector<std::string> missing;
  for (std::size_t i = 0; i < seen.size(); ++i)
    if (!seen[i]) missing.push_back(listing_.class_names[i]);
  if (missing.empty() || split.images.empty()) return;
  listing_.notes.push_back(fmt::format("the {} split has no images for {} of {} classes: {}", split.name,
                                       missing.size(), seen.size(), abbreviated_list(missing)));
}

void Lister::add_split(const SplitFolder& split) {
  const bool train = split.split == "train";
  const ImageTree& folder = unwrapped(*split.folder, listing_.class_names);
  refuse_kinds_of_file(folder);
  Named named = by_labels(folder);
  const auto is_unknown = [&](const auto& known) { return label_of(known.first) < 0; };
  if (!train && source_ == "names" && std::ranges::all_of(named.classes, is_unknown)) named = {};
  const bool listed = !named.images.empty();
  if (!listed) named = by_folders(folder);
  if (named.classes.empty()) return note_unlabelled(folder, split.split);
  named.merge_spellings(keeps_case_, listing_.notes);
  if (train) name_classes(named, listed || folder.numbered);
  const auto labels = numbers_of(named, folder);
  for (auto& image : named.images) image.label = labels[static_cast<std::size_t>(image.label)];
  listing_.splits.push_back({split.split, std::move(named.images)});
  note_missing(listing_.splits.back());
  note_masks(listing_.splits.back(), listing_.notes);
}

void Lister::read_labels(const ImageTree& tree, const LabelColumns& columns) {
  if ((source_.empty() || source_ == "names") && !(columns.file.empty() && columns.labels.empty()))
    throw Error(Fault::config, "--file-column and --label-column need a label list", "add --labels FILE");
  if (source_.empty()) return;
  std::vector<std::string> images;
  tree.each([&](const ImageTree& here, const std::string& image) {
    images.push_back((here.path + "/" + image).substr(root_.size() + 1));
  });
  labels_.emplace(source_, columns, images);
  if (!labels_->note().empty()) listing_.notes.push_back(labels_->note());
}

/// Also looks for the list among `others`, the files beside the images: by the given name, or if there are no
/// class directories, as the only table.
void Lister::find_labels(const ImageTree& tree, const ImageTree& training,
                         const std::vector<std::string>& others, const LabelColumns& columns) {
  std::error_code unknown;
  const bool is_missing =
      !source_.empty() && source_ != "names" && !std::filesystem::exists(source_, unknown);
  const bool is_needed = source_.empty() && unwrapped(training, {}).folders.size() < 2;
  std::vector<std::string> lists;
  std::ranges::copy_if(others, std::back_inserter(lists), [&](const std::string& path) {
    return is_missing ? path.ends_with("/" + source_)
                      : is_needed && (path.ends_with(".csv") || path.ends_with(".tsv"));
  });
  if (lists.size() == 1) source_ = lists.front();
  if (!is_needed || lists.empty()) return read_labels(tree, columns);
  std::string problem = "there are several";
  try {
    read_labels(tree, columns);
    if (labels_)
      return listing_.notes.push_back(
          fmt::format("there are no class directories: reading the labels from '{}'", source_));
  } catch (const Error& error) {
    if (!columns.file.empty() || !columns.labels.empty()) throw;
    problem = error.what();
    source_.clear();
  }
  listing_.notes.push_back(fmt::format("no table is read for labels ({}); select one with --labels: {}",
                                       problem, abbreviated_list(lists)));
}

ImageListing Lister::list(const LabelColumns& columns) {
  keeps_case_ = columns.keeps_case;
  SkippedFiles left_out;
  std::vector<std::string> others;
  ImageTree tree = read_image_tree(root_, left_out, &others, ArchivedFiles::listed);
  listing_.notes = tree.notes;
  tidy_tree(tree, !source_.empty(), listing_.notes);
  auto found = find_split_folders(tree);
  std::ranges::move(found.notes, std::back_inserter(listing_.notes));
  listing_.has_splits = !found.splits.empty();
  if (found.splits.empty()) found.splits.push_back({"train", found.root});
  find_labels(tree, *found.splits.front().folder, others, columns);
  for (const auto& split : found.splits) add_split(split);
  if (!archives_at(root_).empty() && left_out.contains("*.xml"))
    listing_.notes.emplace_back("annotations in an archive are not read: to import boxes, extract it");
  std::vector<std::string> kinds;
  for (const auto& [kind, count] : left_out) kinds.push_back(fmt::format("{} x {}", count, kind));
  if (!kinds.empty()) listing_.notes.push_back("skipped non-image files: " + abbreviated_list(kinds, 10));
  return std::move(listing_);
}

}  // namespace

ImageListing list_images(const std::string& folder, const std::string& labels, const LabelColumns& columns) {
  return Lister(folder, labels).list(columns);
}

}  // namespace lockstep::data
