// Answers as text, a line a sample: CSV with a column for each class's probability, or JSON objects.
#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>
#include <nlohmann/json.hpp>

#include "core/csv.h"
#include "core/error.h"
#include "trainer/predictions/output_files.h"
#include "trainer/predictions/prediction_writer.h"

namespace lockstep::trainer {

namespace {

using Json = nlohmann::ordered_json;

/// More classes than columns of a table are read by; then the likeliest are told.
constexpr std::size_t kMostColumns = 1000;
constexpr std::size_t kLikeliestTold = 10;

/// Returns `form`, if one line can hold a prediction.
PredictionSpec fitting_a_line(const PredictionSpec& form, const std::string& path) {
  if (form.single() || (form.classes.empty() && form.shape.rank() == 1 &&
                        form.shape.count() <= static_cast<std::int64_t>(kMostColumns)))
    return form;
  throw Error(
      Fault::config,
      fmt::format("a prediction of shape {} does not fit in one line of '{}'", form.shape.text(), path),
      "use a file name that ends in .h5");
}

class LineWriter : public PredictionWriter {
 public:
  LineWriter(const std::string& path, const PredictionSpec& form)
      : form_(fitting_a_line(form, path)), output_(path) {}

  void finish() final { output_.finish(); }

 protected:
  void put(const std::string& line) { output_.write(line); }
  [[nodiscard]] bool all_told() const { return form_.classes.size() <= kMostColumns; }
  /// The names of the independent labels that apply.
  [[nodiscard]] std::vector<std::string> labels_in(std::span<const float> probabilities) const {
    std::vector<std::string> names;
    for (std::size_t i = 0; i < probabilities.size(); ++i)
      if (label_applies(probabilities[i])) names.push_back(form_.classes[i]);
    return names;
  }

  PredictionSpec form_;

 private:
  TextOutput output_;
};

class CsvWriter final : public LineWriter {
 public:
  CsvWriter(const std::string& path, const PredictionSpec& form) : LineWriter(path, form) {
    std::vector<std::string> names{"file"};
    if (!form_.numbered_by.empty()) names.push_back(form_.numbered_by);
    if (form_.single()) names.emplace_back("prediction");
    for (std::int64_t i = 1; !form_.single() && i <= form_.shape.count(); ++i)
      names.push_back(fmt::format("prediction {}", i));
    if (!form_.classes.empty() && !form_.multi_label) names.emplace_back("probability");
    if (all_told())
      for (const std::string& name : form_.classes) names.push_back("p(" + name + ")");
    if (form_.has_origins) names.emplace_back("origin");
    put(csv_line(names));
  }

  void add(const data::Origin& origin, std::span<const float> values) override {
    std::vector<std::string> cells{origin.file};
    if (!form_.numbered_by.empty()) cells.push_back(std::to_string(origin.number));
    if (form_.multi_label) {
      cells.push_back(fmt::format("{}", fmt::join(labels_in(values), ";")));
    } else if (!form_.classes.empty()) {
      const std::size_t best = top_classes(values, 1).front();
      cells.push_back(form_.classes[best]);
      cells.push_back(fmt::format("{}", values[best]));
    }
    if (!form_.offset.empty()) {
      for (const double value : form_.numbers(values)) cells.push_back(fmt::format("{}", value));
    } else if (form_.classes.empty() || all_told()) {
      for (const float value : values) cells.push_back(fmt::format("{}", value));
    }
    if (form_.has_origins) cells.push_back(origin.name);
    put(csv_line(cells));
  }
};

class JsonWriter final : public LineWriter {
 public:
  using LineWriter::LineWriter;

  void add(const data::Origin& origin, std::span<const float> values) override {
    Json line{{"file", origin.file}};
    if (!form_.numbered_by.empty()) line[form_.numbered_by] = origin.number;
    if (form_.classes.empty()) {
      line["prediction"] = form_.single() ? Json(form_.numbers(values).front()) : Json(form_.numbers(values));
    } else {
      const auto told = top_classes(values, all_told() ? values.size() : kLikeliestTold);
      line["prediction"] = form_.multi_label ? Json(labels_in(values)) : Json(form_.classes[told.front()]);
      if (!form_.multi_label) line["probability"] = values[told.front()];
      for (const std::size_t each : told) line["probabilities"][form_.classes[each]] = values[each];
    }
    if (form_.has_origins) line["origin"] = origin.name;
    put(line.dump(-1, ' ', false, Json::error_handler_t::replace) + '\n');
  }
};

}  // namespace

std::unique_ptr<PredictionWriter> predictions_as_csv(const std::string& path, const PredictionSpec& form) {
  return std::make_unique<CsvWriter>(path, form);
}

std::unique_ptr<PredictionWriter> predictions_as_json(const std::string& path, const PredictionSpec& form) {
  return std::make_unique<JsonWriter>(path, form);
}

}  // namespace lockstep::trainer
