#include "analysis/report/evaluation_record.h"

#include <algorithm>
#include <numeric>

#include "job/report/json_fields.h"

namespace lockstep::report {

namespace {

using Stored = nlohmann::ordered_json;

/// The value of a key, or `otherwise` where it is missing or of another type.
template <class Value>
Value value_at(const Stored& object, const char* key, Value otherwise) {
  if (object.contains(key)) trainer::JsonFields::read(object.at(key), otherwise);
  return otherwise;
}

const Stored& list_at(const Stored& object, const char* key) {
  static const Stored kNone = Stored::array();
  return object.contains(key) && object.at(key).is_array() ? object.at(key) : kNone;
}

bool is_base64(const std::string& text) {
  return std::ranges::all_of(text, [](char c) {
    return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || c == '+' ||
           c == '/' || c == '=';
  });
}

ShownSample sample_of(const Stored& json) {
  ShownSample sample{.place = value_at(json, "place", std::string()),
                     .target = value_at(json, "target", std::string()),
                     .said = value_at(json, "prediction", std::string()),
                     .loss = value_at(json, "loss", 0.0),
                     .wrong = value_at(json, "wrong", false),
                     .hardest = value_at(json, "hardest", false)};
  for (const Stored& each : list_at(json, "pictures"))
    if (const std::string png = value_at(each, "png", std::string()); !png.empty() && is_base64(png))
      sample.pictures.emplace_back(value_at(each, "name", std::string()), png);
  for (const Stored& each : list_at(json, "fields"))
    if (each.is_array() && each.size() == 2 && each[0].is_string() && each[1].is_string())
      sample.fields.emplace_back(each[0], each[1]);
  for (const Stored& each : list_at(json, "tokens"))
    if (each.is_array() && each.size() == 2 && each[0].is_string())
      sample.tokens.emplace_back(each[0], each[1].is_number() ? each[1].get<double>() : 0.0);
  sample.height = value_at(json, "height", 0.0);
  sample.width = value_at(json, "width", 0.0);
  for (const Stored& each : list_at(json, "boxes")) {
    const auto at = [&](const char* key) { return value_at(each, key, 0.0); };
    sample.boxes.push_back({at("ymin"), at("xmin"), at("ymax"), at("xmax"), at("class")});
    if (each.contains("score")) sample.boxes.back().score = at("score");
  }
  return sample;
}

BoxClass box_class_of(const Stored& json) {
  BoxClass result{value_at(json, "name", std::string()), value_at(json, "boxes", 0.0)};
  for (const auto& [key, value] : json.items())
    if (key.starts_with("ap") && value.is_number()) result.precisions.emplace_back(key, value.get<double>());
  return result;
}

/// Every class has a count for every class.
bool is_square(const Stored& matrix, std::size_t classes) {
  return matrix.size() == classes && std::ranges::all_of(matrix, [&](const Stored& row) {
           return row.is_array() && row.size() == classes &&
                  std::ranges::all_of(row, [](const Stored& count) { return count.is_number(); });
         });
}

}  // namespace

EvaluationRecord read_evaluation(const std::string& file) {
  const Stored json = trainer::read_json_file(file);
  EvaluationRecord record{.weights = value_at(json, "weights", std::string())};
  const Stored &names = list_at(json, "classes"), &matrix = list_at(json, "confusion");
  const bool named = std::ranges::all_of(names, [](const Stored& name) { return name.is_string(); });
  if (named && !names.empty() && is_square(matrix, names.size())) {
    record.classes = names.get<std::vector<std::string>>();
    record.confusion = matrix.get<std::vector<std::vector<double>>>();
  }
  for (const Stored& each : list_at(json, "examples")) record.samples.push_back(sample_of(each));
  for (const Stored& each : list_at(json, "box_classes")) record.box_classes.push_back(box_class_of(each));
  return record;
}

std::vector<ClassResult> class_results(const EvaluationRecord& record) {
  std::vector<ClassResult> results;
  for (std::size_t label = 0; label < record.classes.size(); ++label) {
    std::vector<double> row = record.confusion[label];
    ClassResult result{.name = record.classes[label],
                       .samples = std::accumulate(row.begin(), row.end(), 0.0),
                       .right = row[label]};
    row[label] = 0;
    const auto most = std::ranges::max_element(row);
    if (*most > 0) {
      result.confused_with = record.classes[static_cast<std::size_t>(most - row.begin())];
      result.taken = *most;
    }
    results.push_back(result);
  }
  return results;
}

}  // namespace lockstep::report
