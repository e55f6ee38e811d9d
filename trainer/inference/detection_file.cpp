#include "trainer/inference/detection_file.h"

#include <algorithm>
#include <array>
#include <chrono>
#include <cmath>
#include <filesystem>
#include <map>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/annotations/coco_results.h"
#include "data/annotations/table_numbers.h"
#include "data/schema/boxes/labelled_share.h"
#include "data/schema/tensor_access.h"
#include "data/table/layout.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/inference/coco_detections.h"
#include "trainer/metric/average_precision.h"

namespace lockstep::trainer {

namespace {

constexpr std::array kDetectionColumns{"sample", "ymin", "xmin", "ymax", "xmax", "class", "score"};

class DetectionTable {
 public:
  DetectionTable(const std::string& path, const data::Dataset& set, std::int64_t first_label)
      : path_(path),
        set_(set),
        layout_(data::find_layout(path, {}, {kDetectionColumns.begin(), kDetectionColumns.end()})),
        rows_(path, {}, layout_),
        number_(path, layout_.delimiter),
        first_label_(first_label != 0 && counts_from_zero(first_label) ? 0 : first_label) {}

  [[nodiscard]] std::int64_t first_label() const noexcept { return first_label_; }

  /// The detections of each sample of the dataset.
  [[nodiscard]] std::vector<std::vector<Detection>> read() {
    std::vector<std::vector<Detection>> all(static_cast<std::size_t>(set_.size()));
    while (rows_.next(cells_)) {
      const data::FileRange& file = file_of_row();
      const std::int64_t sample =
          file.first +
          index_in("sample", 0, file.count, "evaluate the split on which the detections were made");
      const auto label = static_cast<std::int32_t>(index_in(
          "class", first_label_, set_.classes(), "count classes from data.first_label, or set data.classes"));
      const auto at = [&](const char* column) { return static_cast<float>(number_in(column)); };
      const data::LabelledBox box{at("ymin"), at("xmin"), at("ymax"), at("xmax"), label};
      if (box.ymin > box.ymax || box.xmin > box.xmax)
        throw invalid("a minimum is greater than its maximum", "check the names of the columns");
      all[static_cast<std::size_t>(sample)].push_back({box, at("score")});
    }
    return all;
  }

 private:
  [[nodiscard]] Error invalid(const std::string& what, const std::string& hint) const {
    return {Fault::data, fmt::format("'{}', row {}: {}", path_, rows_.row(), what), hint};
  }

  /// `lockstep predict` counts from 0 whatever the data does, and writes the name of each class next to it.
  [[nodiscard]] bool counts_from_zero(std::int64_t first_label) const {
    const std::vector<std::string> names = data::names_of_classes(set_, set_.classes());
    const std::size_t name = index_.find("name");
    data::TableRows rows(path_, {}, layout_);
    for (std::vector<std::string> cells; rows.next(cells);) {
      const double label = number_(cells[index_.find("class")]).value_or(-1);
      if (label < 0 || label >= static_cast<double>(names.size())) continue;
      if (label < static_cast<double>(first_label)) return true;
      if (name < cells.size() && cells[name] == names[static_cast<std::size_t>(label)]) return true;
    }
    return false;
  }

  [[nodiscard]] double number_in(const char* column) const {
    const std::string& cell = cells_[index_.find(column)];
    if (const auto number = number_(cell)) return *number;
    throw invalid(fmt::format("{} is '{}', not a finite number", column, excerpt(cell)),
                  "correct or remove the row");
  }

  /// The position of the cell among `count` integers from `first` on.
  [[nodiscard]] std::int64_t index_in(const char* column, std::int64_t first, std::int64_t count,
                                      const char* hint) const {
    const double number = number_in(column), index = number - static_cast<double>(first);
    if (index >= 0 && index < static_cast<double>(count) && index == std::floor(index))
      return static_cast<std::int64_t>(index);
    throw invalid(
        fmt::format("{} is {}, not an integer from {} to {}", column, number, first, first + count - 1),
        hint);
  }

  /// The samples among which the column "sample" counts. A file may have moved since the table was written.
  [[nodiscard]] const data::FileRange& file_of_row() {
    const std::size_t column = index_.find("file");
    const std::string name = column < cells_.size() ? cells_[column] : "";
    if (const auto known = files_.find(name); known != files_.end()) return known->second;
    if (name.empty()) return files_[name] = {"", 0, set_.size()};
    std::vector<data::FileRange> namesakes;
    for (const data::FileRange& file : set_.files()) {
      if (std::filesystem::path(file.path).filename() != std::filesystem::path(name).filename()) continue;
      std::error_code unknown;
      if (std::filesystem::equivalent(file.path, name, unknown)) return files_[name] = file;
      namesakes.push_back(file);
    }
    if (namesakes.size() == 1) return files_[name] = namesakes.front();
    throw invalid(fmt::format("'{}' is not among the files of the evaluation split", excerpt(name)),
                  "evaluate the files on which the detections were made");
  }

  std::string path_;
  const data::Dataset& set_;
  data::TableLayout layout_;
  data::ColumnIndex index_{layout_.names};
  data::TableRows rows_;
  data::TableNumbers number_;
  std::int64_t first_label_;
  std::vector<std::string> cells_;
  std::map<std::string, data::FileRange> files_;  ///< by the text of the column "file"
};

void tally_stored_boxes(const data::Dataset& set, std::vector<std::vector<Detection>> detections,
                        PrecisionTally& tally) {
  const int tensor = data::box_tensor(set);
  std::vector<data::IgnoredBoxes> ignored = data::read_ignored_boxes(set);
  ignored.resize(detections.size());
  std::vector<std::byte> stored;
  for (std::int64_t sample = 0; sample < set.size(); ++sample) {
    data::read_tensor(set, tensor, {&sample, 1}, stored);
    const std::span target(reinterpret_cast<const float*>(stored.data()), stored.size() / sizeof(float));
    const auto at = static_cast<std::size_t>(sample);
    if (data::has_box_labels(target))
      tally.add(std::move(detections[at]), data::counted_boxes(data::boxes_in(target), ignored[at]),
                ignored[at]);
  }
}

}  // namespace

Evaluation evaluate_detections(const Config& config, const std::string& path, const data::Dataset* known) {
  const auto start = std::chrono::steady_clock::now();
  const auto set = known != nullptr ? open_judged_set(config, *known) : open_evaluation_set(config);
  if (data::box_tensor(*set) < 0)
    throw Error(Fault::config,
                "--detections needs boxes, but '" + set->files().front().path + "' has other targets",
                "set data.target to the HDF5 dataset of the boxes, and data.boxes to on");
  PrecisionTally tally(config.part("metric", "average_precision"), set->classes());
  std::vector<std::string> notes(set->notes().begin(), set->notes().end());
  const std::int64_t first_label = config.section("data").integer("first_label");
  if (!data::starts_like_json(path)) {
    DetectionTable table(path, *set, first_label);
    tally_stored_boxes(*set, table.read(), tally);
    if (first_label != 0)
      notes.push_back(fmt::format("the classes in '{}' are counted from {}", path, table.first_label()));
  } else if (const auto original = data::read_original_boxes(*set)) {
    tally_original_boxes(*original, read_coco_detections(path, *set, {&*original, first_label}, notes),
                         tally);
  } else {
    tally_stored_boxes(*set, read_coco_detections(path, *set, {nullptr, first_label}, notes), tally);
  }
  Evaluation evaluation{.values = tally.results(tally.matches(), tally.boxes()), .notes = std::move(notes)};
  for (const std::string& name : data::names_of_classes(*set, set->classes()))
    evaluation.class_boxes.emplace_back(name, tally.boxes()[evaluation.class_boxes.size()]);
  evaluation.seconds = std::chrono::duration<double>(std::chrono::steady_clock::now() - start).count();
  return evaluation;
}

}  // namespace lockstep::trainer
