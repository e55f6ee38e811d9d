#include "data/annotations/image_targets.h"

#include <algorithm>
#include <map>
#include <set>
#include <unordered_map>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/image/image_tree.h"
#include "data/image/split_folders.h"

namespace lockstep::data {
namespace {

constexpr const char* kKnownBoxFormats =
    "COCO JSON, YOLO labels, Pascal VOC XML or a CSV file with a row per box";

ImageListing list_classes(const Options& settings) {
  return list_images(settings.text("input"), settings.text("labels"),
                     {.file = settings.text("file_column"),
                      .labels = settings.texts("label_column"),
                      .keeps_case = settings.boolean("keep_case")});
}

/// Nothing unless the images also form a classification set with several classes.
std::optional<ImageListing> try_list_classes(const Options& settings) {
  try {
    ImageListing listing = list_classes(settings);
    if (listing.class_names.size() > 1) return listing;
  } catch (const Error&) {
    // Most detection sets have no class directories.
  }
  return {};
}

/// "images", or CVAT's "obj_train_data".
bool is_layout_directory(const std::string& name) {
  return names_a_kind_of_file(name) || (name.starts_with("obj_") && name.ends_with("_data"));
}

/// Classification sets such as GTSRB and Stanford Cars have one box per image, of the class of the image. If
/// this is one, links its images to their boxes and gives the boxes its classes.
bool attach_single_boxes(ImageListing& classes, BoxListing& boxes) {
  std::unordered_map<std::string, std::size_t> annotation_of;
  for (const ListedSplit& split : boxes.listing.splits)
    for (const ListedImage& image : split.images) annotation_of.emplace(image.path, image.annotation);
  std::map<std::int32_t, std::int32_t> label_of;
  std::set<std::int32_t> labels;
  bool consistent = true;
  for (ListedSplit& split : classes.splits) {
    for (ListedImage& image : split.images) {
      const auto found = annotation_of.find(image.path);
      if (found == annotation_of.end() || boxes.images[found->second].boxes.size() != 1) return false;
      image.annotation = found->second;
      annotation_of.erase(found);
      labels.insert(image.label);
      const std::int32_t category = boxes.images[image.annotation].boxes[0].category;
      consistent = label_of.try_emplace(category, image.label).first->second == image.label && consistent;
    }
  }
  const bool unnamed = boxes.listing.class_names == std::vector<std::string>{kUnnamedClass};
  if (!annotation_of.empty() || !(unnamed || (consistent && labels.size() == label_of.size()))) return false;
  for (const ListedSplit& split : classes.splits)
    for (const ListedImage& image : split.images)
      boxes.images[image.annotation].boxes[0].category = image.label;
  for (auto& [split, ids] : boxes.category_ids) {
    std::erase_if(ids, [&](const auto& entry) { return !label_of.contains(entry.second); });
    for (auto& [id, label] : ids) label = label_of.at(label);
  }
  return true;
}

ImageTargets only_boxes(BoxListing boxes, const char* remark) {
  ImageListing listing = std::move(boxes.listing);
  listing.notes.insert(listing.notes.begin(), fmt::format("{}, with the classes {}{}", boxes.origin,
                                                          abbreviated_list(listing.class_names), remark));
  return {std::move(listing), std::move(boxes), false};
}

ImageTargets boxes_or_classes(BoxListing boxes, const Options& settings) {
  const bool single =
      std::ranges::all_of(boxes.images, [](const auto& each) { return each.boxes.size() <= 1; });
  const bool detected = settings.text("labels").empty();
  auto classes = single || detected ? try_list_classes(settings) : std::nullopt;
  if (classes && single && attach_single_boxes(*classes, boxes)) {
    classes->notes.push_back(
        boxes.origin + ", with one box each: both labels and boxes are stored; --task selects one of them");
    classes->notes.insert(classes->notes.end(), boxes.listing.notes.begin(), boxes.listing.notes.end());
    return {*std::move(classes), std::move(boxes), true};
  }
  // Class directories are the user's statement, whereas these boxes were only found next to them.
  if (classes && detected && !boxes.yolo_tree &&
      std::ranges::none_of(classes->class_names, is_layout_directory)) {
    classes->notes.push_back(boxes.origin +
                             ", but the directories name classes, so the boxes are ignored; --task boxes "
                             "imports them");
    return {*std::move(classes)};
  }
  return only_boxes(std::move(boxes), "; --task classes ignores the boxes");
}

}  // namespace

ImageTargets list_image_targets(const Options& settings) {
  const std::string task = settings.text("task");
  const bool asks_for_classes =
      settings.text("labels") == "names" || settings.texts("label_column").size() > 1;
  if (task == "classes" || (task == "auto" && asks_for_classes)) return {list_classes(settings)};
  std::vector<std::string> notes;
  std::optional<BoxListing> boxes;
  try {
    boxes = list_boxes(settings, notes);
  } catch (const Error& error) {
    if (task == "boxes" || !settings.text("labels").empty() || !try_list_classes(settings)) throw;
    notes.push_back(fmt::format("cannot read boxes, so only classes are imported: {}", error.what()));
  }
  if (boxes)
    return task == "boxes" ? only_boxes(*std::move(boxes), "")
                           : boxes_or_classes(*std::move(boxes), settings);
  if (task == "boxes")
    throw Error(Fault::data,
                notes.empty() ? fmt::format("found no boxes for '{}'", settings.text("input")) : notes[0],
                fmt::format("pass {} as --labels", kKnownBoxFormats));
  ImageListing listing;
  try {
    listing = list_classes(settings);
  } catch (const Error& error) {
    if (notes.empty()) throw;
    throw Error(error.fault(), fmt::format("{}; {}", error.what(), notes[0]), error.hint());
  }
  listing.notes.insert(listing.notes.end(), notes.begin(), notes.end());
  return {std::move(listing)};
}

}  // namespace lockstep::data
