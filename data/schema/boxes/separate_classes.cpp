#include "data/schema/boxes/separate_classes.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <cstring>
#include <span>
#include <utility>
#include <vector>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/name_words.h"
#include "data/schema/boxes/box_targets.h"
#include "data/schema/class_labels.h"
#include "data/schema/unwritten_data.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

constexpr std::int64_t kBoxCoordinates = kBoxColumns - 1;

/// One box, [rows, 4], or the same with the channel axis that floats of a netCDF file get.
StoredTensor* find_coordinates(SplitPart& part, const Options& settings) {
  const std::string given = settings.text("target");
  if (given.empty() && std::ranges::any_of(part.tensors, looks_like_boxes, &StoredTensor::spec))
    return nullptr;
  const auto found = std::ranges::find_if(part.tensors, [&](const StoredTensor& each) {
    const Shape& shape = each.spec.shape;
    return (given.empty() ? is_box_name(each.spec.name) : each.spec.name == given) && shape.rank() > 0 &&
           shape[shape.rank() - 1] == kBoxCoordinates &&
           (shape.rank() < 3 || (shape.rank() == 3 && shape[0] == 1));
  });
  return found == part.tensors.end() ? nullptr : &*found;
}

/// Null unless exactly one tensor has a fitting name and size.
StoredTensor* find_box_classes(SplitPart& part, const StoredTensor& boxes) {
  std::vector<StoredTensor*> found;
  for (StoredTensor& each : part.tensors) {
    const bool named =
        is_target_name(each.spec.name) ||
        has_word(each.spec.name, {"label", "labels", "class", "classes", "cls", "category", "categories"});
    if (named && each.spec.shape.count() * kBoxCoordinates == boxes.spec.shape.count())
      found.push_back(&each);
  }
  return found.size() == 1 ? found.front() : nullptr;
}

/// The two tensors are padded independently, with -1, 0 or NaN. A class of 0 does not identify padding.
bool is_padding_box(std::span<const double> box) {
  return std::ranges::all_of(box, [](double value) { return std::isnan(value); }) ||
         (box[0] <= 0 && std::ranges::count(box, box[0]) == kBoxCoordinates);
}

/// Reads f64 [rows, 5].
std::unique_ptr<RowReader> joined_boxes(StoredTensor stored_boxes, StoredTensor stored_classes,
                                        std::size_t class_column) {
  return rows_from([boxes = std::move(stored_boxes), classes = std::move(stored_classes), class_column](
                       std::int64_t first, std::int64_t count, std::byte* into) {
    const std::vector<double> coordinates = read_numbers(boxes, first, count, -1);
    const std::vector<double> labels = read_numbers(classes, first, count, -1);
    for (std::size_t box = 0; box < labels.size(); ++box) {
      const auto own = std::span(coordinates).subspan(box * kBoxCoordinates, kBoxCoordinates);
      std::array<double, kBoxColumns> row{};
      row.fill(-1);
      if (!is_padding_box(own)) {
        for (std::size_t i = 0; i < own.size(); ++i) row[i < class_column ? i : i + 1] = own[i];
        row[class_column] = labels[box];
      }
      std::memcpy(into + box * sizeof row, row.data(), sizeof row);
    }
  });
}

}  // namespace

bool has_separate_classes(SplitPart& part, const Options& settings) {
  const StoredTensor* boxes = find_coordinates(part, settings);
  const StoredTensor* classes = boxes == nullptr ? nullptr : find_box_classes(part, *boxes);
  return classes != nullptr && classes->spec.shape.count() > 1 && !looks_one_hot(*classes);
}

void join_separate_classes(SplitPart& part, const Options& settings) {
  StoredTensor* const boxes = find_coordinates(part, settings);
  if (boxes == nullptr) return;
  const std::int64_t rows = boxes->spec.shape.count() / kBoxCoordinates;
  StoredTensor* const classes = find_box_classes(part, *boxes);
  if (classes == nullptr)
    throw Error(
        Fault::data,
        fmt::format("{} has four columns and no class, and there is not exactly one HDF5 dataset such as "
                    "'labels' of shape [{}, {}]",
                    boxes->where, boxes->rows, rows),
        "store the class of each box in such a dataset or in a fifth column; with one class, it is 0");
  require_written({classes, 1}, settings);
  const BoxFormat format(settings);
  boxes->notes.push_back(
      fmt::format("'{}' is read as [{}], with the classes from '{}'; data.box_columns sets another order",
                  boxes->spec.name, fmt::join(format.coordinate_columns(), ", "), classes->spec.name));
  boxes->reader = joined_boxes({.spec = boxes->spec, .reader = std::move(boxes->reader)}, std::move(*classes),
                               format.class_column());
  boxes->spec = {boxes->spec.name, Dtype::f64, Shape{rows, kBoxColumns}};
  part.tensors.erase(part.tensors.begin() + (classes - part.tensors.data()));
}

}  // namespace lockstep::data
