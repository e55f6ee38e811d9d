#include "trainer/inference/coco_detections.h"

#include <algorithm>
#include <cmath>
#include <map>
#include <numeric>
#include <tuple>
#include <unordered_map>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/annotations/coco_results.h"
#include "data/image/image_tree.h"
#include "data/schema/tensor_access.h"

namespace lockstep::trainer {

namespace {

constexpr std::int64_t kSeveralSamples = -1;

/// Programs that have no ids write the file name, its stem, or the number that the stem spells.
std::vector<std::string> names_of_original(const data::OriginalImage& image) {
  const std::string name = image.file.substr(image.file.rfind('/') + 1),
                    stem = data::without_image_extension(name);
  std::vector<std::string> names{image.file, name};
  const bool digits = stem.find_first_not_of("0123456789") == std::string::npos;
  // A number must not be confused with the id of an image in another split.
  if (!digits || image.id.empty()) names.push_back(stem);
  if (digits && image.id.empty() && !stem.empty())
    names.push_back(stem.substr(std::min(stem.find_first_not_of('0'), stem.size() - 1)));
  if (!image.id.empty()) names.push_back(image.id);
  return names;
}

std::unordered_map<std::string, std::int64_t> samples_by_id(const data::Dataset& set, const CocoIds& ids) {
  std::unordered_map<std::string, std::int64_t> samples;
  for (std::int64_t sample = 0; sample < set.size(); ++sample) {
    for (const std::string& name :
         ids.original != nullptr ? names_of_original(ids.original->images[static_cast<std::size_t>(sample)])
                                 : std::vector{std::to_string(sample)})
      if (std::int64_t& known = samples.try_emplace(name, sample).first->second; known != sample)
        known = kSeveralSamples;
  }
  return samples;
}

/// The class of each of `categories`, which are the ids of the annotations, class names or class indices.
std::vector<std::int32_t> classes_of_categories(const std::map<std::string, std::int32_t>& categories,
                                                const std::string& path, const data::Dataset& set,
                                                const CocoIds& ids, std::vector<std::string>& notes) {
  std::map<std::string, std::int32_t> known;
  if (ids.original != nullptr) known = ids.original->class_of_category;
  const bool has_ids = !known.empty();
  std::int64_t first = ids.first_label;
  if (!has_ids && !categories.empty()) {
    // Converters to COCO count from 1, which shows if the last class occurs.
    if (first == 0 && categories.contains(std::to_string(set.classes())) && !categories.contains("0"))
      first = 1;
    notes.push_back(
        fmt::format("the dataset has no category ids, so category_id counts its classes from {}", first));
  }
  const std::vector<std::string> names = data::names_of_classes(set, set.classes());
  for (std::int32_t label = 0; !has_ids && label < std::ssize(names); ++label)
    known.emplace(std::to_string(first + label), label);
  for (std::int32_t label = 0; label < std::ssize(names); ++label)
    if (const std::string& name = names[static_cast<std::size_t>(label)]; !data::annotation_number(name))
      known.emplace(name, label);
  std::vector<std::int32_t> classes(categories.size());
  for (const auto& [id, position] : categories) {
    const auto found = known.find(id);
    if (found == known.end())
      throw Error(Fault::data,
                  fmt::format("'{}': category_id {} is not a category of the dataset", path, excerpt(id)),
                  has_ids ? "use the category ids of the annotation file from which the dataset was imported"
                          : "count classes from data.first_label, or write their names");
    classes[static_cast<std::size_t>(position)] = found->second;
  }
  return classes;
}

}  // namespace

std::vector<std::vector<Detection>> read_coco_detections(const std::string& path, const data::Dataset& set,
                                                         const CocoIds& ids,
                                                         std::vector<std::string>& notes) {
  const auto samples = samples_by_id(set, ids);
  std::vector<std::vector<Detection>> all(static_cast<std::size_t>(set.size()));
  std::map<std::string, std::int32_t> categories;  // numbered in order of appearance
  std::int64_t skipped = 0;
  std::string unknown;
  data::read_coco_results(path, [&](const data::CocoResult& result) {
    const auto sample = samples.find(result.image_id);
    if (sample == samples.end()) {
      if (skipped++ == 0) unknown = excerpt(result.image_id);
      return;
    }
    if (sample->second == kSeveralSamples)
      throw Error(Fault::data,
                  fmt::format("'{}': image_id {} matches several images", path, excerpt(result.image_id)),
                  "use the path of the image below the imported directory as its image_id");
    const auto narrow = [](double value) { return static_cast<float>(value); };
    const auto category =
        categories.try_emplace(result.category_id, static_cast<std::int32_t>(categories.size())).first;
    const data::AnnotatedBox& box = result.box;
    all[static_cast<std::size_t>(sample->second)].push_back(
        {{narrow(box.ymin), narrow(box.xmin), narrow(box.ymax), narrow(box.xmax), category->second},
         narrow(result.score)});
  });
  if (skipped > 0 && categories.empty())
    throw Error(Fault::data,
                fmt::format("no image_id of '{}' is in the evaluation split; the first is {}", path, unknown),
                ids.original != nullptr
                    ? "select the split on which the detections were made with --set eval.split=NAME"
                    : "import the images with their annotations, or count the samples from 0");
  if (skipped > 0)
    notes.push_back(
        fmt::format("skipped {} detection(s) in images outside the evaluation split (first: image_id {})",
                    skipped, unknown));
  notes.emplace_back(ids.original != nullptr
                         ? "the detections are compared with the annotations of the original images"
                         : "the dataset has no image ids, so image_id counts its samples from 0, and bbox is "
                           "in stored pixels");
  const std::vector<std::int32_t> classes = classes_of_categories(categories, path, set, ids, notes);
  for (std::vector<Detection>& detections : all)
    for (Detection& each : detections) each.box.label = classes[static_cast<std::size_t>(each.box.label)];
  return all;
}

void tally_original_boxes(const data::OriginalBoxes& original, std::vector<std::vector<Detection>> detections,
                          PrecisionTally& tally) {
  // pycocotools ranks equal scores in the order of the image ids.
  std::vector<std::tuple<double, std::string, std::size_t>> order;
  for (const data::OriginalImage& image : original.images)
    order.emplace_back(data::annotation_number(image.id).value_or(0), image.id, order.size());
  std::ranges::sort(order);
  for (const auto& [number, id, sample] : order)
    tally.add(std::move(detections[sample]), original.images[sample].boxes, original.images[sample].ignored);
}

}  // namespace lockstep::trainer
