#include "data/annotations/find_annotations.h"

#include <algorithm>
#include <array>
#include <filesystem>
#include <tuple>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/annotations/dataset_files.h"
#include "data/annotations/readers.h"
#include "data/image/split_folders.h"

namespace lockstep::data {
namespace {

struct AnnotationFormat {
  std::string_view name;
  std::vector<Annotations> (*read)(const AnnotationSearch&);
};

/// In order of preference: the earlier formats state more and need fewer guesses.
constexpr std::array<AnnotationFormat, 4> kAnnotationFormats{
    {{kCocoFormat, read_coco}, {kVocFormat, read_voc}, {kYoloFormat, read_yolo}, {"CSV", read_box_tables}}};

bool is_existing_directory(const std::filesystem::path& path) {
  std::error_code unknown;
  return std::filesystem::is_directory(path, unknown);
}

std::filesystem::path without_final_slash(const std::string& path) {
  const std::filesystem::path normal = std::filesystem::path(path).lexically_normal();
  return normal.has_filename() ? normal : normal.parent_path();
}

void add_files_below(const std::filesystem::path& directory, std::vector<std::string>& files) {
  SkippedFiles skipped;
  if (is_existing_directory(directory)) (void)read_image_tree(directory.string(), skipped, &files);
}

/// Labels for "set/images" are in "set/labels", and those for "set/images/train" in "set/labels/train".
void add_sibling_annotations(const std::filesystem::path& input, std::vector<std::string>& files) {
  const bool is_split = !names_a_kind_of_file(input.filename().string());
  const std::filesystem::path images = is_split ? input.parent_path() : input;
  if (!names_a_kind_of_file(images.filename().string())) return;
  for (const char* name : {"labels", "Labels", "annotations", "Annotations"}) {
    const std::filesystem::path sibling = images.parent_path() / name;
    add_files_below(is_split ? sibling / input.filename() : sibling, files);
  }
}

/// Those among `files`, YAML and the outermost first; then the usual names in the two directories above
/// `base`.
std::vector<std::string> class_files_near(const std::filesystem::path& base, std::vector<std::string> files) {
  std::erase_if(files, [](const std::string& path) { return !may_name_classes(path); });
  std::ranges::stable_sort(files, {}, [](const std::string& path) {
    return std::tuple(!path.ends_with("ml"), std::ranges::count(path, '/'), !path.ends_with("data.yaml"));
  });
  for (const char* above : {"..", "../.."}) {
    for (const char* name : {"data.yaml", "dataset.yaml", "classes.txt", "obj.names"}) {
      const std::filesystem::path file = (base / above / name).lexically_normal();
      if (std::error_code unknown; std::filesystem::is_regular_file(file, unknown))
        files.push_back(file.string());
    }
  }
  return files;
}

std::size_t matched_images(const std::vector<Annotations>& sets) {
  std::size_t count = 0;
  for (const Annotations& set : sets)
    for (const AnnotatedImage& image : set.images) count += image.image ? 1 : 0;
  return count;
}

/// The first format that covers most images, or else the one that covers the most.
void choose_annotation_format(const AnnotationSearch& search, FoundAnnotations& found) {
  for (const AnnotationFormat& format : kAnnotationFormats) {
    std::vector<Annotations> sets = format.read(search);
    if (sets.empty() || (!found.sets.empty() && matched_images(sets) <= matched_images(found.sets))) continue;
    found.format = format.name;
    found.sets = std::move(sets);
    if (search.selected || 2 * matched_images(found.sets) > found.index.size()) return;
  }
}

/// LabelMe, KITTI and other formats that have a file per image, and CVAT's own format.
void note_unknown_annotations(const AnnotationSearch& search, std::vector<std::string>& notes) {
  std::vector<std::string> files;
  for (const std::filesystem::path path : search.files) {
    if (search.images.has_name(path.stem().string())) files.push_back(path.string());
    if (path.filename() == "annotations.xml")
      notes.push_back(
          fmt::format("'{}' is not read: if it has CVAT's boxes, export them as COCO, YOLO or Pascal VOC",
                      path.string()));
  }
  if (2 * files.size() > search.images.size())
    notes.push_back(fmt::format(
        "{} files have the names of images, but no boxes in a known format (COCO, YOLO, Pascal VOC, CSV): {}",
        files.size(), abbreviated_list(files, 3)));
}

}  // namespace

std::optional<FoundAnnotations> find_annotations(const Options& settings, std::vector<std::string>& notes) {
  const std::string labels = settings.text("labels");
  const std::filesystem::path input = without_final_slash(settings.text("input"));
  std::error_code unknown;  // a list that does not exist may be in the archive
  if (!std::filesystem::exists(labels, unknown) && !archives_at(input).empty()) return {};
  const bool is_directory = !labels.empty() && is_existing_directory(labels);
  const bool names_classes = !is_directory && may_name_classes(labels) && !labels.ends_with("labels.txt");
  const bool selected = !labels.empty() && !is_directory && !names_classes;
  const std::filesystem::path base = is_directory ? without_final_slash(labels) : input;
  SkippedFiles skipped;
  std::vector<std::string> nearby, files;
  std::string root = settings.text("input");
  while (root.size() > 1 && root.ends_with('/')) root.pop_back();
  const ImageTree tree = read_image_tree(root, skipped, &nearby);
  if (selected) files = {labels};
  if (is_directory) add_files_below(base, files);
  if (!selected && !is_directory) {
    add_sibling_annotations(input, nearby);
    files = nearby;
  }
  if (files.empty()) return {};
  if (is_directory) nearby.insert(nearby.end(), files.begin(), files.end());
  if (names_a_kind_of_file(base.filename().string()))
    add_files_below(base.parent_path() / "ImageSets", nearby);
  std::ranges::sort(files);
  std::ranges::sort(nearby);
  if (names_classes) nearby.insert(nearby.begin(), labels);

  FoundAnnotations found{.index = ImageIndex(tree), .nearby = nearby};
  const AnnotationSearch search{
      .images = found.index,
      .files = std::move(files),
      .class_files = names_classes ? std::vector{labels} : class_files_near(base, nearby),
      .selected = selected,
      .columns = {settings.text("file_column"), settings.texts("label_column")},
      .box_columns = settings.texts("box_columns")};
  choose_annotation_format(search, found);
  if (matched_images(found.sets) > 0) return found;
  if (found.sets.empty() || found.sets.front().images.empty()) {
    if (!selected) note_unknown_annotations(search, notes);
    return {};
  }
  const std::string what = fmt::format("the {} boxes are for images that are not in '{}', such as '{}'",
                                       found.format, root, excerpt(found.sets.front().images.front().name));
  if (!labels.empty())
    throw Error(Fault::data, what, "pass the directory of the annotated images as --input");
  notes.push_back(what);
  return {};
}

}  // namespace lockstep::data
