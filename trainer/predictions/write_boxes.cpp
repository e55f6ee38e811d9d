// Detections in every format of `lockstep predict`: a line per box on the terminal and in CSV, an object per
// sample in JSON Lines, and in HDF5 `boxes` [samples, rows, 5] as in a dataset, with `score` [samples, rows].
#include "trainer/predictions/write_boxes.h"

#include <algorithm>
#include <cstdio>
#include <filesystem>
#include <vector>

#include <spdlog/fmt/fmt.h>
#include <nlohmann/json.hpp>

#include "core/csv.h"
#include "core/excerpt.h"
#include "data/io/spool.h"
#include "trainer/predictions/output_files.h"

namespace lockstep::trainer {

namespace {

const std::string& class_of(const Detection& detection, const PredictionSpec& form) {
  return form.classes.at(static_cast<std::size_t>(detection.box.label));
}

class BoxesOnTerminal final : public DetectionWriter {
 public:
  explicit BoxesOnTerminal(const PredictionSpec& form) : form_(form) {
    for (const std::string& name : form.classes) width_ = std::max(width_, excerpt(name).size());
  }

  void add(const data::Origin& origin, std::span<const Detection> detections) override {
    std::string text = excerpt(origin.file);
    if (!form_.numbered_by.empty()) text += fmt::format(", {} {}", form_.numbered_by, origin.number);
    text += fmt::format(": {} {}\n", detections.size(), detections.size() == 1 ? "box" : "boxes");
    for (const Detection& each : detections)
      text += fmt::format("  {:<{}}  {:.2f}  y {:6.1f} to {:6.1f}  x {:6.1f} to {:6.1f}\n",
                          excerpt(class_of(each, form_)), width_, each.score, each.box.ymin, each.box.ymax,
                          each.box.xmin, each.box.xmax);
    std::printf("%s", text.c_str());
  }
  void finish() override {}

 private:
  PredictionSpec form_;
  std::size_t width_ = 0;
};

class BoxesAsCsv final : public DetectionWriter {
 public:
  BoxesAsCsv(const std::string& path, const PredictionSpec& form) : form_(form), output_(path) {
    std::vector<std::string> names{"file", "ymin", "xmin", "ymax", "xmax", "class", "name", "score"};
    if (!form.numbered_by.empty()) names.insert(names.begin() + 1, form.numbered_by);
    output_.write(csv_line(names));
  }

  void add(const data::Origin& origin, std::span<const Detection> detections) override {
    for (const Detection& each : detections) {
      std::vector<std::string> cells{origin.file};
      if (!form_.numbered_by.empty()) cells.push_back(std::to_string(origin.number));
      for (const float value : {each.box.ymin, each.box.xmin, each.box.ymax, each.box.xmax})
        cells.push_back(fmt::format("{}", value));
      cells.insert(cells.end(),
                   {std::to_string(each.box.label), class_of(each, form_), fmt::format("{}", each.score)});
      output_.write(csv_line(cells));
    }
  }
  void finish() override { output_.finish(); }

 private:
  PredictionSpec form_;
  TextOutput output_;
};

class BoxesAsJson final : public DetectionWriter {
 public:
  BoxesAsJson(const std::string& path, const PredictionSpec& form) : form_(form), output_(path) {}

  void add(const data::Origin& origin, std::span<const Detection> detections) override {
    using Object = nlohmann::ordered_json;
    Object line{{"file", origin.file}};
    if (!form_.numbered_by.empty()) line[form_.numbered_by] = origin.number;
    line["boxes"] = Object::array();
    for (const Detection& each : detections)
      line["boxes"].push_back({{"ymin", each.box.ymin},
                               {"xmin", each.box.xmin},
                               {"ymax", each.box.ymax},
                               {"xmax", each.box.xmax},
                               {"class", each.box.label},
                               {"name", class_of(each, form_)},
                               {"score", each.score}});
    output_.write(line.dump(-1, ' ', false, Object::error_handler_t::replace) + '\n');
  }
  void finish() override { output_.finish(); }

 private:
  PredictionSpec form_;
  TextOutput output_;
};

/// The arrays have as many rows as the sample with the most detections, which is known only at the end. Until
/// then, each sample's count and detections wait in a spool in the directory of the output.
class BoxesAsHdf5 final : public DetectionWriter {
 public:
  BoxesAsHdf5(const std::string& path, const PredictionSpec& form)
      : output_(path, form), spool_(std::filesystem::absolute(path).parent_path()), samples_(form.samples) {}

  void add(const data::Origin& origin, std::span<const Detection> detections) override {
    output_.add(origin);
    const std::size_t count = detections.size();
    rows_ = std::max(rows_, count);
    spool_.append(std::as_bytes(std::span(&count, 1)));
    spool_.append(std::as_bytes(detections));
  }

  void finish() override {
    write_arrays();
    output_.finish();
  }

 private:
  template <class T>
  [[nodiscard]] std::vector<T> take(std::size_t count) {
    std::vector<T> values(count);
    spool_.read(taken_, std::as_writable_bytes(std::span(values)));
    taken_ += count * sizeof(T);
    return values;
  }

  void write_arrays() {
    constexpr std::int64_t kBoxesPerWrite = 1 << 16;
    constexpr auto kColumns = static_cast<std::size_t>(data::kBoxColumns);
    const auto rows = static_cast<std::int64_t>(rows_);
    auto box_array =
        output_.file().make_dataset("/boxes", Dtype::f32, Shape{samples_, rows, data::kBoxColumns});
    auto score_array = output_.file().make_dataset("/score", Dtype::f32, Shape{samples_, rows});
    for (std::int64_t first = 0; first < samples_;) {
      const std::int64_t count = std::clamp<std::int64_t>(kBoxesPerWrite / rows, 1, samples_ - first);
      std::vector<float> scores(static_cast<std::size_t>(count) * rows_, -1),
          boxes(scores.size() * kColumns, -1);
      for (std::size_t start = 0; start < scores.size(); start += rows_) {
        std::size_t row = start;
        for (const Detection& each : take<Detection>(take<std::size_t>(1).front())) {
          data::write_boxes({&each.box, 1}, std::span(boxes).subspan(row * kColumns, kColumns));
          scores[row++] = each.score;
        }
      }
      box_array.write_rows(first, count, flat(std::span(boxes)));
      score_array.write_rows(first, count, flat(std::span(scores)));
      first += count;
    }
  }

  ArrayOutput output_;
  data::Spool spool_;
  std::int64_t samples_;
  std::size_t rows_ = 1, taken_ = 0;
};

}  // namespace

std::unique_ptr<DetectionWriter> make_detection_writer(const std::string& path, const PredictionSpec& form) {
  if (path.empty()) return std::make_unique<BoxesOnTerminal>(form);
  if (path.ends_with(".csv")) return std::make_unique<BoxesAsCsv>(path, form);
  if (path.ends_with(".h5") || path.ends_with(".hdf5")) return std::make_unique<BoxesAsHdf5>(path, form);
  return std::make_unique<BoxesAsJson>(path, form);
}

}  // namespace lockstep::trainer
