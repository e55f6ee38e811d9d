#include "trainer/inference/detection_file.h"

#include <algorithm>
#include <array>
#include <charconv>
#include <chrono>
#include <cmath>
#include <filesystem>
#include <map>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/schema/labelled_share.h"
#include "data/schema/tensor_access.h"
#include "data/table/layout.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/metric/average_precision.h"

namespace lockstep::trainer {

namespace {

constexpr std::array kDetectionColumns{"sample", "ymin", "xmin", "ymax", "xmax", "class", "score"};

class DetectionTable {
 public:
  DetectionTable(const std::string& path, const data::Dataset& set)
      : path_(path),
        set_(set),
        layout_(data::find_layout(path, {}, {kDetectionColumns.begin(), kDetectionColumns.end()})),
        rows_(path, {}, layout_) {}

  /// The detections of each sample of the dataset.
  [[nodiscard]] std::vector<std::vector<Detection>> read() {
    std::vector<std::vector<Detection>> all(static_cast<std::size_t>(set_.size()));
    while (rows_.next(cells_)) {
      const data::FileRange& file = file_of_row();
      const std::int64_t sample =
          file.first + index_in("sample", file.count, "evaluate the split on which the detections were made");
      const auto label = static_cast<std::int32_t>(
          index_in("class", set_.classes(), "count classes from 0, or set data.classes"));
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

  [[nodiscard]] double number_in(const char* column) const {
    const std::string& cell = cells_[data::find_column(layout_.names, column)];
    double number = 0;
    const auto [end, failure] = std::from_chars(cell.data(), cell.data() + cell.size(), number);
    if (failure == std::errc{} && end == cell.data() + cell.size() &&
        std::isfinite(static_cast<float>(number)))
      return number;
    throw invalid(fmt::format("{} is '{}', not a finite number", column, excerpt(cell)),
                  "correct or remove the row");
  }

  [[nodiscard]] std::int64_t index_in(const char* column, std::int64_t count, const char* hint) const {
    const double number = number_in(column);
    if (number >= 0 && number < static_cast<double>(count) && number == std::floor(number))
      return static_cast<std::int64_t>(number);
    throw invalid(fmt::format("{} is {}, not an integer from 0 to {}", column, number, count - 1), hint);
  }

  /// The samples among which the column "sample" counts. A file may have moved since the table was written.
  [[nodiscard]] const data::FileRange& file_of_row() {
    const std::size_t column = data::find_column(layout_.names, "file");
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
  data::TableRows rows_;
  std::vector<std::string> cells_;
  std::map<std::string, data::FileRange> files_;  ///< by the text of the column "file"
};

}  // namespace

Evaluation evaluate_detections(const Config& config, const std::string& path, const data::Dataset* known) {
  const auto start = std::chrono::steady_clock::now();
  const auto set = known != nullptr ? open_judged_set(config, *known) : open_evaluation_set(config);
  const int tensor = data::box_tensor(*set);
  if (tensor < 0)
    throw Error(Fault::config,
                "--detections needs boxes, but '" + set->files().front().path + "' has other targets",
                "set data.target to the HDF5 dataset of the boxes, and data.boxes to on");
  std::vector<std::vector<Detection>> detections = DetectionTable(path, *set).read();
  PrecisionTally tally(config.part("metric", "average_precision"), set->classes());
  std::vector<std::byte> stored;
  for (std::int64_t sample = 0; sample < set->size(); ++sample) {
    data::read_tensor(*set, tensor, {&sample, 1}, stored);
    const std::span target(reinterpret_cast<const float*>(stored.data()), stored.size() / sizeof(float));
    if (data::has_box_labels(target))
      tally.add(std::move(detections[static_cast<std::size_t>(sample)]), data::boxes_in(target));
  }
  Evaluation evaluation{.values = tally.results(tally.matches(), tally.boxes()),
                        .notes = {set->notes().begin(), set->notes().end()}};
  for (const std::string& name : data::names_of_classes(*set, set->classes()))
    evaluation.class_boxes.emplace_back(name, tally.boxes()[evaluation.class_boxes.size()]);
  evaluation.seconds = std::chrono::duration<double>(std::chrono::steady_clock::now() - start).count();
  return evaluation;
}

}  // namespace lockstep::trainer
