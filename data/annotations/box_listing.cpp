#include "data/annotations/box_listing.h"

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <iterator>
#include <set>
#include <tuple>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/annotations/class_identity.h"
#include "data/annotations/dataset_files.h"
#include "data/annotations/find_annotations.h"

namespace lockstep::data {
namespace {

std::string directory_of_image(const std::string& path) { return path.substr(0, path.rfind('/')); }

bool has_numeric_id(const Category& category) { return annotation_number(category.id).has_value(); }

class BoxLister {
 public:
  BoxLister(const Options& settings, FoundAnnotations found)
      : settings_(settings), found_(std::move(found)), index_(found_.index), entries_(index_.size()) {}

  BoxListing list() {
    // An image belongs to the first file that has it, so the files of splits precede a file of all images.
    std::ranges::stable_sort(found_.sets, {}, [&](const Annotations& set) {
      return std::tuple(split_of_file(set) == SplitKind::none, split_of_file(set));
    });
    for (const Annotations& set : found_.sets)
      for (const std::string& text : set.notes) note(text);
    name_classes();
    match_images();
    add_unannotated_images();
    assign_splits();
    find_repeated_boxes();
    convert_coordinates();
    set_difficult_aside();
    label_images();
    return std::move(result_);
  }

 private:
  /// The annotations of an image.
  struct Entry {
    const Annotations* set = nullptr;  ///< null: the image is skipped
    AnnotatedImage annotated;
  };

  void note(const std::string& text) {
    auto& notes = result_.listing.notes;
    if (std::ranges::find(notes, text) == notes.end()) notes.push_back(text);
  }

  void note_images(const std::vector<std::string>& names, std::string_view what) {
    if (!names.empty())
      note(fmt::format("{} image(s) {}: {}", names.size(), what, abbreviated_list(names, 3)));
  }

  [[nodiscard]] SplitKind split_of_file(const Annotations& set) const {
    if (set.path.empty()) return SplitKind::none;
    const SplitKind named = split_in_name(std::filesystem::path(set.path).filename().string());
    return named != SplitKind::none ? named : index_.split_of_directories(set.path);
  }

  /// Classes are in the order of --class-names, or else of their ids.
  void name_classes() {
    std::vector<std::string> given = settings_.texts("class_names");
    for (const std::string& text : identify_classes(found_, given, settings_.boolean("keep_case")))
      note(text);
    std::vector<Category> all;
    for (const Annotations& set : found_.sets)
      all.insert(all.end(), set.categories.begin(), set.categories.end());
    const bool numeric = std::ranges::all_of(all, has_numeric_id);
    has_ids_ = found_.format == kCocoFormat || (numeric && found_.format != kYoloFormat);
    // The ids of the first file come first, because other files may number the classes differently.
    const auto sort_key = [&](const Category& each) {
      return std::tuple(numeric ? *annotation_number(each.id) : 0, numeric ? "" : each.id);
    };
    const auto others =
        all.begin() + (found_.format == kCocoFormat ? std::ssize(found_.sets[0].categories) : 0);
    std::ranges::stable_sort(all.begin(), others, {}, sort_key);
    std::ranges::stable_sort(others, all.end(), {}, sort_key);
    for (const std::string& name : given) add_class(name);
    for (const Category& category : all) {
      if (!given.empty() && !class_of_name_.contains(category.name))
        throw Error(Fault::data,
                    fmt::format("the annotations have the class '{}', which is not in --class-names",
                                excerpt(category.name)),
                    "list every class");
      // YOLO's indices stay the classes even if two have one name.
      if (!class_of_name_.contains(category.name) || (given.empty() && found_.format == kYoloFormat))
        add_class(category.name);
    }
  }

  void add_class(const std::string& name) {
    class_of_name_.try_emplace(name, static_cast<std::int32_t>(result_.listing.class_names.size()));
    result_.listing.class_names.push_back(name);
  }

  [[nodiscard]] std::int32_t class_of(const Annotations& set, std::int32_t category) const {
    const auto index = static_cast<std::size_t>(category);
    const std::vector<std::string>& names = result_.listing.class_names;
    const std::string& name = set.categories[index].name;
    const bool keeps_index = found_.format == kYoloFormat && index < names.size() && names[index] == name;
    return keeps_index ? category : class_of_name_.at(name);
  }

  void match_images() {
    std::vector<std::string> missing, repeated, files;
    std::size_t matched = 0;
    for (Annotations& set : found_.sets) {
      if (!set.path.empty()) files.push_back(set.path);
      for (AnnotatedImage& image : set.images) {
        if (!image.image || entries_[*image.image].set != nullptr) {
          (image.image ? repeated : missing).push_back(excerpt(image.name));
          continue;
        }
        for (AnnotatedBox& box : image.boxes) box.category = class_of(set, box.category);
        if (found_.format == kYoloFormat && ("/" + image.name).find("/labels/") != std::string::npos)
          result_.yolo_tree = true;
        entries_[*image.image] = {&set, std::exchange(image, {.name = "", .image = image.image})};
        ++matched;
      }
    }
    result_.origin = fmt::format("{} image(s) have {} annotations{}", matched, found_.format,
                                 files.empty() ? "" : " in " + abbreviated_list(files));
    note_images(missing, "have annotations, but do not exist");
    note_images(repeated, "are annotated more than once, and keep only their first annotation");
  }

  /// YOLO needs no label file for a background image. A directory without any is unlabelled.
  void add_unannotated_images() {
    const std::string policy = settings_.text("unannotated");
    std::map<std::string, const Annotations*> set_of_directory;
    for (std::size_t image = 0; image < entries_.size(); ++image)
      if (entries_[image].set != nullptr)
        set_of_directory.try_emplace(directory_of_image(index_.path(image)), entries_[image].set);
    std::vector<std::string> background, skipped;
    for (std::size_t image = 0; image < entries_.size(); ++image) {
      if (entries_[image].set != nullptr) continue;
      const auto near = set_of_directory.find(directory_of_image(index_.path(image)));
      if (near != set_of_directory.end() &&
          (policy == "background" || (policy == "auto" && found_.format == kYoloFormat)))
        entries_[image].set = near->second;
      (entries_[image].set != nullptr ? background : skipped).push_back(index_.relative_path(image));
    }
    note_images(background, "have no annotations and are stored without objects (see --unannotated)");
    note_images(skipped, "have no annotations and are skipped (see --unannotated)");
  }

  [[nodiscard]] std::vector<SplitKind> splits_of_images() {
    std::vector<std::string> notes;
    std::vector<SplitKind> splits = read_split_lists(found_.nearby, index_, notes);
    for (const std::string& text : notes) note(text);
    for (std::size_t image = 0; image < entries_.size(); ++image) {
      const auto& [set, annotated] = entries_[image];
      if (set == nullptr) continue;
      // The name of a lone file, such as train.csv, says less than the directories of its images.
      const SplitKind file = split_of_file(*set), listed = splits[image];
      splits[image] = SplitKind::none;
      for (const SplitKind kind :
           {split_kind(annotated.split), found_.sets.size() > 1 ? file : SplitKind::none, listed,
            index_.split(image), file})
        if (splits[image] == SplitKind::none) splits[image] = kind;
    }
    return splits;
  }

  void assign_splits() {
    std::vector<SplitKind> splits = splits_of_images();
    std::set<SplitKind> present;
    for (std::size_t image = 0; image < entries_.size(); ++image)
      if (entries_[image].set != nullptr) present.insert(splits[image]);
    if (present.size() == 1 && settings_.given("test_fraction")) std::ranges::fill(splits, SplitKind::train);
    if (!present.contains(SplitKind::train)) std::ranges::replace(splits, SplitKind::none, SplitKind::train);
    for (const SplitKind kind : {SplitKind::train, SplitKind::test, SplitKind::validation})
      add_split(kind, splits);
    std::vector<std::string> unassigned;
    for (std::size_t image = 0; image < entries_.size(); ++image)
      if (entries_[image].set != nullptr && splits[image] == SplitKind::none)
        unassigned.push_back(index_.relative_path(image));
    note_images(unassigned, "are in no split and are skipped");
    const auto& stored = result_.listing.splits;
    result_.listing.has_splits = stored.size() > 1 || stored[0].name != "train";
    if (stored.size() == 1 && stored[0].name != "train")
      note(fmt::format("all images are in the {} split; to train on them, give --test-fraction",
                       stored[0].name));
  }

  void add_split(SplitKind kind, const std::vector<SplitKind>& splits) {
    ListedSplit split{std::string(split_name(kind)), {}};
    std::set<const Annotations*> sets;
    for (std::size_t image = 0; image < entries_.size(); ++image) {
      if (entries_[image].set == nullptr || splits[image] != kind) continue;
      sets.insert(entries_[image].set);
      split.images.push_back({.path = index_.path(image), .label = -1, .annotation = result_.images.size()});
      result_.images.push_back(std::move(entries_[image].annotated));
      result_.images.back().name = index_.relative_path(image);
    }
    for (const Annotations* set : sets)
      for (const Category& category : set->categories)
        if (has_ids_)
          result_.category_ids[split.name].try_emplace(category.id, class_of_name_.at(category.name));
    if (!split.images.empty()) result_.listing.splits.push_back(std::move(split));
  }

  /// Ultralytics removes repeated rows, whereas pycocotools and the VOC development kit count them.
  void find_repeated_boxes() {
    const bool keeps = found_.format == kCocoFormat || found_.format == kVocFormat;
    std::vector<std::string> names;
    for (AnnotatedImage& image : result_.images) {
      std::set<AnnotatedBox> seen;
      std::vector<AnnotatedBox> distinct;
      for (const AnnotatedBox& box : image.boxes)
        if (seen.insert(box).second) distinct.push_back(box);
      if (distinct.size() < image.boxes.size()) names.push_back(image.name);
      if (!keeps) image.boxes = std::move(distinct);
    }
    note_images(names, keeps ? "have duplicate boxes, which count as separate objects in this format"
                             : "have duplicate boxes, which are dropped");
  }

  [[nodiscard]] std::string detect_coordinates() {
    if (found_.format == kYoloFormat) return "relative";
    bool small = true, fractional = false, from_one = found_.format == kVocFormat;
    for (const AnnotatedImage& image : result_.images) {
      for (const AnnotatedBox& box : image.boxes) {
        small = small && std::max(box.xmax, box.ymax) <= kLargestFraction;
        fractional = fractional || box.xmax != std::floor(box.xmax) || box.ymax != std::floor(box.ymax);
        from_one = from_one && std::min(box.xmin, box.ymin) >= 1;
      }
    }
    const bool relative = small && fractional;
    if (relative || found_.format == kVocFormat)
      note(fmt::format("the coordinates are read as {}; --box-coordinates changes this",
                       relative   ? "fractions of the image size"
                       : from_one ? "1-based with inclusive maxima, as in Pascal VOC"
                                  : "0-based with exclusive maxima, because some are below 1"));
    return relative ? "relative" : from_one ? "one_based" : "exclusive";
  }

  void convert_coordinates() {
    const std::string given = settings_.text("box_coordinates");
    const std::string coordinates = given == "auto" ? detect_coordinates() : given;
    result_.relative = coordinates == "relative";
    const double below = coordinates == "one_based" ? 1 : 0, above = coordinates == "inclusive" ? 1 : 0;
    std::int64_t inverted = 0, boxes = 0;
    for (AnnotatedImage& image : result_.images) {
      for (AnnotatedBox& box : image.boxes) {
        ++boxes;
        inverted += box.xmin > box.xmax || box.ymin > box.ymax ? 1 : 0;
        if (box.xmin == box.xmax && box.ymin == box.ymax) continue;  // a stray click stays without area
        box = {std::min(box.xmin, box.xmax) - below,
               std::min(box.ymin, box.ymax) - below,
               std::max(box.xmin, box.xmax) + above,
               std::max(box.ymin, box.ymax) + above,
               box.category,
               box.crowd,
               box.difficult};
      }
    }
    if (inverted > 1 && 4 * inverted > boxes)
      throw Error(Fault::data,
                  fmt::format("{} of {} boxes have a minimum greater than their maximum", inverted, boxes),
                  "check the order of the coordinates; for a table, give it with --box-columns");
    if (inverted > 0)
      note(
          fmt::format("swapped the corners of {} box(es) with a minimum greater than the maximum", inverted));
  }

  void set_difficult_aside() {
    const bool skips = settings_.boolean("skip_difficult");
    std::int64_t difficult = 0;
    for (AnnotatedImage& image : result_.images) {
      difficult += std::ranges::count_if(image.boxes, &AnnotatedBox::difficult);
      if (!skips) continue;
      std::ranges::copy_if(image.boxes, std::back_inserter(image.untrained), &AnnotatedBox::difficult);
      std::erase_if(image.boxes, [](const AnnotatedBox& box) { return box.difficult; });
    }
    if (difficult > 0)
      note(fmt::format(
          "{} box(es) marked as difficult are {}; evaluation ignores them either way", difficult,
          skips ? "dropped from training" : "kept for training, unless you pass --skip-difficult"));
  }

  void label_images() {
    ImageListing& listing = result_.listing;
    std::vector<std::int64_t> counts(listing.class_names.size());  // in the first split
    const auto count_of = [&](const AnnotatedBox& box) -> std::int64_t& {
      return counts[static_cast<std::size_t>(box.category)];
    };
    for (const ListedImage& image : listing.splits[0].images)
      for (const AnnotatedBox& box : result_.images[image.annotation].boxes) ++count_of(box);
    for (ListedSplit& split : listing.splits)
      for (ListedImage& image : split.images)
        if (const auto& boxes = result_.images[image.annotation].boxes; !boxes.empty())
          image.label = std::ranges::min(boxes, {}, count_of).category;
    std::vector<std::string> unused;
    for (std::size_t i = 0; i < counts.size(); ++i)
      if (counts[i] == 0) unused.push_back(excerpt(listing.class_names[i]));
    if (!unused.empty())
      note(fmt::format("the {} split has no boxes for {} of {} classes: {}", listing.splits[0].name,
                       unused.size(), counts.size(), abbreviated_list(unused)));
  }

  const Options& settings_;
  FoundAnnotations found_;
  const ImageIndex& index_;
  std::vector<Entry> entries_;  ///< by image
  std::map<std::string, std::int32_t> class_of_name_;
  bool has_ids_ = false;
  BoxListing result_;
};

}  // namespace

std::optional<BoxListing> list_boxes(const Options& settings, std::vector<std::string>& notes) {
  auto found = find_annotations(settings, notes);
  if (!found) return {};
  return BoxLister(settings, *std::move(found)).list();
}

}  // namespace lockstep::data
