// Detections in every format of `lockstep predict`: a line per box on the terminal and in CSV, an object per
// sample in JSON Lines, and in HDF5 `boxes` [samples, rows, 5] as in a dataset, with `score` [samples, rows].
#include "trainer/predictions/write_boxes.h"

#include <algorithm>
#include <cstdio>
#include <filesystem>
#include <system_error>
#include <utility>

#include <spdlog/fmt/fmt.h>
#include <nlohmann/json.hpp>

#include "core/csv.h"
#include "core/error.h"
#include "core/excerpt.h"
#include "core/system/output.h"
#include "data/hdf5/hdf5_file.h"

namespace lockstep::trainer {

namespace {

const std::string& class_of(const Detection& detection, const PredictionSpec& form) {
  return form.classes.at(static_cast<std::size_t>(detection.box.label));
}

Error unwritable_boxes(const std::string& path, const std::error_code& failure) {
  return {Fault::data, "cannot write '" + path + "': " + failure.message(),
          "choose another path with --output"};
}

std::string boxes_as_csv(std::span<const SampleDetections> samples, const PredictionSpec& form) {
  std::vector<std::string> names{"file", "ymin", "xmin", "ymax", "xmax", "class", "name", "score"};
  if (!form.numbered_by.empty()) names.insert(names.begin() + 1, form.numbered_by);
  std::string text = csv_line(names);
  for (const auto& [origin, detections] : samples) {
    for (const Detection& each : detections) {
      std::vector<std::string> cells{origin.file};
      if (!form.numbered_by.empty()) cells.push_back(std::to_string(origin.number));
      for (const float value : {each.box.ymin, each.box.xmin, each.box.ymax, each.box.xmax})
        cells.push_back(fmt::format("{}", value));
      cells.insert(cells.end(),
                   {std::to_string(each.box.label), class_of(each, form), fmt::format("{}", each.score)});
      text += csv_line(cells);
    }
  }
  return text;
}

std::string boxes_as_json(std::span<const SampleDetections> samples, const PredictionSpec& form) {
  using Object = nlohmann::ordered_json;
  std::string text;
  for (const auto& [origin, detections] : samples) {
    Object line{{"file", origin.file}};
    if (!form.numbered_by.empty()) line[form.numbered_by] = origin.number;
    line["boxes"] = Object::array();
    for (const Detection& each : detections)
      line["boxes"].push_back({{"ymin", each.box.ymin},
                               {"xmin", each.box.xmin},
                               {"ymax", each.box.ymax},
                               {"xmax", each.box.xmax},
                               {"class", each.box.label},
                               {"name", class_of(each, form)},
                               {"score", each.score}});
    text += line.dump(-1, ' ', false, Object::error_handler_t::replace) + '\n';
  }
  return text;
}

void write_box_arrays(data::Hdf5File file, std::span<const SampleDetections> samples,
                      const PredictionSpec& form) {
  std::int64_t rows = 1;
  for (const SampleDetections& sample : samples) rows = std::max(rows, std::ssize(sample.detections));
  const std::int64_t count = std::ssize(samples);
  const auto each = static_cast<std::size_t>(rows), columns = static_cast<std::size_t>(data::kBoxColumns);
  std::vector<float> boxes(samples.size() * each * columns, -1), scores(samples.size() * each, -1);
  std::vector<std::string> files;
  std::vector<std::int64_t> numbers;
  for (const auto& [origin, detections] : samples) {
    for (std::size_t row = files.size() * each; const Detection& detection : detections) {
      data::write_boxes({&detection.box, 1}, std::span(boxes).subspan(row * columns, columns));
      scores[row++] = detection.score;
    }
    files.push_back(origin.file);
    numbers.push_back(origin.number);
  }
  file.set_attribute("/", "format", "lockstep answers 1");
  file.make_dataset("/boxes", Dtype::f32, Shape{count, rows, data::kBoxColumns})
      .write_rows(0, count, flat(std::span(boxes)));
  file.make_dataset("/score", Dtype::f32, Shape{count, rows}).write_rows(0, count, flat(std::span(scores)));
  file.write_texts("/file", files);
  file.write_texts("/class_names", form.classes);
  if (!form.numbered_by.empty())
    file.make_dataset("/" + form.numbered_by, Dtype::i64, Shape{count})
        .write_rows(0, count, flat(std::span(numbers)));
  file.close();
}

void write_boxes_as_hdf5(const std::string& path, std::span<const SampleDetections> samples,
                         const PredictionSpec& form) {
  const std::string partial = path + ".partial";
  std::error_code failure;
  try {
    write_box_arrays(data::Hdf5File::create(partial), samples, form);
    std::filesystem::rename(partial, path, failure);
    if (failure) throw unwritable_boxes(path, failure);
  } catch (...) {
    std::filesystem::remove(partial, failure);
    throw;
  }
}

}  // namespace

void print_detections(const SampleDetections& sample, const PredictionSpec& form) {
  std::string text = excerpt(sample.origin.file);
  if (!form.numbered_by.empty()) text += fmt::format(", {} {}", form.numbered_by, sample.origin.number);
  const std::size_t count = sample.detections.size();
  text += fmt::format(": {} {}\n", count, count == 1 ? "box" : "boxes");
  std::size_t width = 0;
  for (const std::string& name : form.classes) width = std::max(width, excerpt(name).size());
  for (const Detection& each : sample.detections)
    text += fmt::format("  {:<{}}  {:.2f}  y {:6.1f} to {:6.1f}  x {:6.1f} to {:6.1f}\n",
                        excerpt(class_of(each, form)), width, each.score, each.box.ymin, each.box.ymax,
                        each.box.xmin, each.box.xmax);
  std::printf("%s", text.c_str());
}

void write_detections(const std::string& path, std::span<const SampleDetections> samples,
                      const PredictionSpec& form) {
  if (path.ends_with(".h5") || path.ends_with(".hdf5")) return write_boxes_as_hdf5(path, samples, form);
  const std::string text =
      path.ends_with(".csv") ? boxes_as_csv(samples, form) : boxes_as_json(samples, form);
  if (const std::error_code failure = replace_file(path, text)) throw unwritable_boxes(path, failure);
}

}  // namespace lockstep::trainer
