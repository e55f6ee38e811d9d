// COCO's JSON formats for annotations and results: https://cocodataset.org/#format-data. A bbox is
// [x, y, width, height]. Ids may be integers or strings, and the arrays may come in any order.
#include <algorithm>
#include <array>
#include <filesystem>
#include <set>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/annotations/coco_results.h"
#include "data/annotations/json_records.h"
#include "data/annotations/readers.h"
#include "data/io/text_file.h"
#include "data/numbers.h"

namespace lockstep::data {
namespace {

using CocoJson = nlohmann::json;

/// Every stored id is padded to the longest.
constexpr std::size_t kLongestCocoId = 1024;

const CocoJson& coco_field(const CocoJson& record, const char* key) {
  static const CocoJson kAbsent;
  const auto found = record.find(key);
  return found == record.end() ? kAbsent : *found;
}

/// A string or a number as text, so that 7, 7.0 and "7" are one id; otherwise empty.
std::string coco_text(const CocoJson& value) {
  if (value.is_string()) return value.get<std::string>();
  if (value.is_number_float()) return number_text(value.get<double>());
  return value.is_number() ? value.dump() : "";
}

std::optional<double> coco_number(const CocoJson& value) { return annotation_number(coco_text(value)); }

std::optional<AnnotatedBox> coco_bbox(const CocoJson& record) {
  const CocoJson& bbox = coco_field(record, "bbox");
  std::array<double, 4> values{};
  if (!bbox.is_array() || bbox.size() != values.size()) return {};
  for (std::size_t i = 0; i < values.size(); ++i) {
    const auto number = coco_number(bbox[i]);
    if (!number) return {};
    values.at(i) = *number;
  }
  return AnnotatedBox{values[0], values[1], values[0] + values[2], values[1] + values[3]};
}

/// For exports of segmentations that omit the bbox, or fill it with zeros.
std::optional<AnnotatedBox> coco_polygon_bounds(const CocoJson& record) {
  std::optional<AnnotatedBox> bounds;
  for (const CocoJson& polygon : coco_field(record, "segmentation")) {
    for (std::size_t i = 0; polygon.is_array() && i + 1 < polygon.size(); i += 2) {
      const auto x = coco_number(polygon[i]), y = coco_number(polygon[i + 1]);
      if (!x || !y) return {};
      const AnnotatedBox old = bounds.value_or(AnnotatedBox{*x, *y, *x, *y});
      bounds = {std::min(old.xmin, *x), std::min(old.ymin, *y), std::max(old.xmax, *x),
                std::max(old.ymax, *y)};
    }
  }
  return coco_field(record, "segmentation").is_array() ? bounds : std::nullopt;
}

class CocoReader {
 public:
  CocoReader(const std::string& path, const ImageIndex& index) : index_(index) { set_.path = path; }

  /// Nothing for other JSON files, and for COCO files without boxes, such as captions.
  std::optional<Annotations> read(bool selected) {
    try {
      read_json_records(set_.path, [&](const std::string& array, const CocoJson& record) {
        if (array == "images") add_image(record);
        if (array == "annotations") add_annotation(record);
        if (array == "categories") add_category(record);
      });
    } catch (const Error&) {
      if (selected || !set_.images.empty()) throw;
    }
    if (used_.empty()) return {};
    drop_unlisted_images();
    drop_parent_category();
    if (boxless_ > 0)
      set_.notes.push_back(
          fmt::format("'{}': dropped {} annotation(s) without a valid bbox", set_.path, boxless_));
    for (AnnotatedImage& image : set_.images) image.image = index_.find(image.name, set_.path);
    return std::move(set_);
  }

 private:
  AnnotatedImage& image_with(const std::string& id) {
    const auto [known, is_new] = image_of_id_.try_emplace(id, set_.images.size());
    if (is_new) set_.images.push_back({.name = "", .id = id});
    return set_.images[known->second];
  }

  void add_image(const CocoJson& record) {
    std::string name;
    for (const char* key : {"file_name", "filename", "coco_url", "path"})  // LVIS has only the URL
      if (name.empty()) name = coco_text(coco_field(record, key));
    const std::string id = coco_text(coco_field(record, "id"));
    if (name.empty() || id.empty()) return;
    if (id.size() > kLongestCocoId)
      throw Error(Fault::data,
                  fmt::format("'{}': the id of '{}' is longer than {} bytes", set_.path, excerpt(name),
                              kLongestCocoId),
                  "use shorter ids");
    AnnotatedImage& image = image_with(id);
    if (!image.name.empty() && image.name != name)
      throw Error(Fault::data,
                  fmt::format("'{}': the images '{}' and '{}' have the same id, {}", set_.path,
                              excerpt(image.name), excerpt(name), excerpt(id)),
                  "give each image its own id");
    image.name = name;
    image.stated =
        stated_size(coco_number(coco_field(record, "height")), coco_number(coco_field(record, "width")));
  }

  void add_annotation(const CocoJson& record) {
    auto box = coco_bbox(record);
    const bool has_area = box && box->xmin != box->xmax && box->ymin != box->ymax;
    if (const auto bounds = has_area ? std::nullopt : coco_polygon_bounds(record)) box = bounds;
    if (!box) {
      ++boxless_;
      return;
    }
    const std::string category = coco_text(coco_field(record, "category_id"));
    const CocoJson& crowd = coco_field(record, "iscrowd");
    box->category = set_.category(category.empty() ? kUnnamedClass : category);
    box->crowd = crowd == true || coco_number(crowd).value_or(0) != 0;
    used_.insert(box->category);
    set_.add_box(image_with(coco_text(coco_field(record, "image_id"))), *box, set_.path);
  }

  void add_category(const CocoJson& record) {
    const std::string id = coco_text(coco_field(record, "id")), name = coco_text(coco_field(record, "name"));
    if (id.empty()) return;
    const std::int32_t category = set_.category(id);
    set_.categories[static_cast<std::size_t>(category)].name = single_spaced(name);
    const std::string parent = coco_text(coco_field(record, "supercategory"));
    if (id == "0" && parent == "none") root_ = category;
    parents_.insert(single_spaced(parent));
  }

  void drop_unlisted_images() {
    const auto dropped =
        std::erase_if(set_.images, [](const AnnotatedImage& each) { return each.name.empty(); });
    if (dropped > 0)
      set_.notes.push_back(fmt::format("'{}': dropped the boxes of {} image id(s) that are not in \"images\"",
                                       set_.path, dropped));
  }

  /// Roboflow adds a category 0 that is only the supercategory of the others.
  void drop_parent_category() {
    if (root_ < 0 || used_.contains(root_)) return;
    const auto parent = set_.categories.begin() + root_;
    if (!parents_.contains(parent->name)) return;
    set_.notes.push_back(fmt::format("category 0, '{}', is only a supercategory and does not become a class",
                                     excerpt(parent->name)));
    set_.categories.erase(parent);
    for (AnnotatedImage& image : set_.images)
      for (AnnotatedBox& box : image.boxes) box.category -= box.category > root_ ? 1 : 0;
  }

  const ImageIndex& index_;
  Annotations set_;
  std::unordered_map<std::string, std::size_t> image_of_id_;
  std::set<std::int32_t> used_;    ///< categories with boxes
  std::set<std::string> parents_;  ///< names of supercategories
  std::int32_t root_ = -1;
  std::int64_t boxless_ = 0;
};

}  // namespace

std::vector<Annotations> read_coco(const AnnotationSearch& search) {
  std::vector<std::string> files = search.files;
  std::erase_if(files, [&](const std::string& path) {
    return search.selected ? !starts_like_json(path) : annotation_extension(path) != ".json";
  });
  // COCO's own directory also has person_keypoints_*.json and stuff_*.json, with other boxes on the same
  // images.
  const auto is_other = [](const std::string& path) {
    return !std::filesystem::path(path).filename().string().starts_with("instances_");
  };
  if (!std::ranges::all_of(files, is_other)) std::erase_if(files, is_other);
  std::vector<Annotations> sets;
  for (const std::string& path : files)
    if (auto set = CocoReader(path, search.images).read(search.selected)) sets.push_back(*std::move(set));
  return sets;
}

bool starts_like_json(const std::string& path) {
  std::string start;
  (void)TextFile(path, "auto").read(start);
  const std::size_t first = start.find_first_not_of(" \t\r\n");
  if (first == std::string::npos || (start[first] != '[' && start[first] != '{')) return false;
  const std::size_t second = start.find_first_not_of(" \t\r\n", first + 1);
  return second == std::string::npos ||
         std::string_view("\"{}[]").find(start[second]) != std::string_view::npos;
}

void read_coco_results(const std::string& path, const std::function<void(const CocoResult&)>& visit) {
  std::size_t count = 0;
  read_json_records(path, [&](const std::string& array, const CocoJson& record) {
    if (!array.empty() && array != "annotations") return;
    const std::string image = coco_text(coco_field(record, "image_id"));
    const std::string category = coco_text(coco_field(record, "category_id"));
    const auto box = coco_bbox(record);
    const auto score = coco_number(coco_field(record, "score"));
    if (++count > kMostAnnotations)
      throw Error(Fault::data, fmt::format("'{}' has more than {} results", path, kMostAnnotations),
                  "keep the best 100 detections per image");
    const bool has_box = box && box->xmin <= box->xmax && box->ymin <= box->ymax;
    if (!image.empty() && !category.empty() && has_box && score)
      return visit({image, category, *box, *score});
    const char* const key = image.empty()      ? "image_id"
                            : category.empty() ? "category_id"
                            : score            ? "bbox"
                                               : "score";
    throw Error(
        Fault::data, fmt::format("'{}', result {}: \"{}\" is missing or invalid", path, count, key),
        R"(write each as {"image_id": 1, "category_id": 1, "bbox": [x, y, width, height], "score": 0.9})");
  });
  std::string start;
  if (count == 0) (void)TextFile(path, "auto").read(start);
  if (count == 0 && start.find_first_not_of("[] \t\r\n") != std::string::npos)
    throw Error(Fault::data, fmt::format("'{}' has no COCO results", path),
                "write an array of objects with image_id, category_id, bbox and score");
}

}  // namespace lockstep::data
