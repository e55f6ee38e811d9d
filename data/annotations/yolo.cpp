// YOLO: a text file per image, with a row "class xcentre ycentre width height" per object, in fractions of
// the image size. A row may instead hold the points of a polygon or an oriented box, and may end with a
// confidence or with keypoints.
#include <algorithm>
#include <cmath>
#include <filesystem>
#include <map>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/annotations/dataset_files.h"
#include "data/annotations/readers.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kYoloBoxValues = 5;
constexpr std::size_t kProbedYoloFiles = 32;

/// Empty unless the line is a class and at least four further numbers.
std::vector<double> yolo_values(std::string_view line) {
  std::vector<double> values;
  for (const std::string_view word : split_at(line, " \t")) {
    if (word.empty()) continue;
    const auto number = annotation_number(word);
    if (!number) return {};
    values.push_back(*number);
  }
  if (values.size() < kYoloBoxValues || values[0] < 0 || values[0] != std::floor(values[0])) return {};
  return values;
}

bool is_blank_yolo_line(std::string_view line) {
  const std::size_t first = line.find_first_not_of(" \t");
  return first == std::string_view::npos || line[first] == '#';
}

std::string yolo_stem(const std::string& path) { return std::filesystem::path(path).stem().string(); }

/// Text files with the names of images may also be captions or transcriptions.
bool look_like_yolo(const std::vector<std::string>& files) {
  std::size_t probed = 0, valid = 0;
  for (std::size_t i = 0; i < files.size() && probed < kProbedYoloFiles; ++i) {
    const std::string text = read_annotation_text(files[i]);
    const auto lines = split_at(text, "\n");
    const auto first = std::ranges::find_if_not(lines, is_blank_yolo_line);
    if (first == lines.end()) continue;
    ++probed;
    valid += yolo_values(*first).empty() ? 0 : 1;
  }
  return valid > 0 && 2 * valid >= probed;
}

class YoloReader {
 public:
  explicit YoloReader(const AnnotationSearch& search)
      : index_(search.images), classes_(read_class_file(search.class_files)) {
    add_classes(classes_.names.size());
    for (std::size_t i = 0; i < classes_.names.size(); ++i) set_.categories[i].name = classes_.names[i];
    set_.notes.push_back(classes_.path.empty()
                             ? "found no data.yaml, classes.txt or *.names; --class-names names the classes"
                             : fmt::format("the class names are from '{}'", classes_.path));
  }

  void add_file(const std::string& path) {
    AnnotatedImage image{.name = path, .image = index_.find(yolo_stem(path), path)};
    const std::string text = read_annotation_text(path);
    std::int64_t number = 0;
    for (const std::string_view line : split_at(text, "\n")) {
      ++number;
      if (is_blank_yolo_line(line)) continue;
      const std::vector<double> values = yolo_values(line);
      if (values.empty())
        throw Error(Fault::data,
                    fmt::format("'{}', line {}: '{}' is not a YOLO label", path, number, excerpt(line)),
                    "write a class index and four numbers: class xcentre ycentre width height");
      const std::int64_t limit = classes_.names.empty() ? kMostAnnotatedClasses : std::ssize(classes_.names);
      if (values[0] >= static_cast<double>(limit))
        throw Error(
            Fault::data,
            fmt::format("'{}', line {}: the class is {}, but the classes are 0 to {}", path, number,
                        values[0], limit - 1),
            "correct the line" + (classes_.path.empty() ? "" : ", or add the class to " + classes_.path));
      add_classes(static_cast<std::size_t>(values[0]) + 1);
      AnnotatedBox box = box_of(values);
      box.category = static_cast<std::int32_t>(values[0]);
      set_.add_box(image, box, path);
    }
    set_.images.push_back(std::move(image));
  }

  /// The label file of a missing image.
  void add_orphan(const std::string& path) { set_.images.push_back({.name = path}); }

  Annotations finish() {
    for (const auto& [what, rows] : special_rows_)
      set_.notes.push_back(fmt::format("{} row(s) {}", rows, what));
    return std::move(set_);
  }

 private:
  void add_classes(std::size_t count) {
    while (set_.categories.size() < count) set_.category(std::to_string(set_.categories.size()));
  }

  AnnotatedBox box_of(const std::vector<double>& values) {
    // Only the visibility of a keypoint can be 2.
    const bool keypoints =
        values.size() > kYoloBoxValues + 1 &&
        (classes_.keypoints || std::find(values.begin() + 1, values.end(), 2.0) != values.end());
    if (keypoints) ++special_rows_["have keypoints, which are dropped"];
    if (!keypoints && values.size() % 2 == 0) ++special_rows_["end with a confidence, which is ignored"];
    if (keypoints || values.size() <= kYoloBoxValues + 1)
      return {values[1] - values[3] / 2, values[2] - values[4] / 2, values[1] + values[3] / 2,
              values[2] + values[4] / 2};
    ++special_rows_["are polygons, which are replaced by their bounding boxes"];
    AnnotatedBox box{values[1], values[2], values[1], values[2]};
    for (std::size_t i = 3; i + 1 < values.size(); i += 2)
      box = {std::min(box.xmin, values[i]), std::min(box.ymin, values[i + 1]), std::max(box.xmax, values[i]),
             std::max(box.ymax, values[i + 1])};
    return box;
  }

  const ImageIndex& index_;
  ClassFile classes_;
  Annotations set_;
  std::map<std::string, std::int64_t> special_rows_;
};

}  // namespace

std::vector<Annotations> read_yolo(const AnnotationSearch& search) {
  std::vector<std::string> files, orphans;
  for (const std::string& path : search.files) {
    if (annotation_extension(path) != ".txt" || may_name_classes(path)) continue;
    if (search.images.has_name(yolo_stem(path))) {
      files.push_back(path);
    } else if (path.find("labels/") != std::string::npos) {
      orphans.push_back(path);
    }
  }
  if (!look_like_yolo(files)) return {};
  YoloReader reader(search);
  for (const std::string& path : files) reader.add_file(path);
  for (const std::string& path : orphans) reader.add_orphan(path);
  return {reader.finish()};
}

}  // namespace lockstep::data
