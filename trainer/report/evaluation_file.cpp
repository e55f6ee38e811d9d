#include "trainer/report/evaluation_file.h"

#include "core/system/output.h"
#include "job/files/run_file_names.h"
#include "trainer/metric/class_results.h"
#include "trainer/report/log_lines.h"

namespace lockstep::trainer {

namespace {

std::string base64(std::string_view bytes) {
  static constexpr std::string_view kDigits =
      "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
  std::string text;
  for (std::size_t at = 0; at < bytes.size(); at += 3) {
    std::uint32_t three = 0;
    for (std::size_t i = at; i < at + 3; ++i)
      three = three << 8 | (i < bytes.size() ? static_cast<std::uint8_t>(bytes[i]) : 0U);
    for (int shift = 18; shift >= 0; shift -= 6) text += kDigits[three >> shift & 63];
  }
  const std::size_t missing = (3 - bytes.size() % 3) % 3;
  return text.replace(text.size() - missing, missing, missing, '=');
}

LogLine json_of(const Example& example) {
  LogLine json{{"place", example.place}, {"loss", json_number(example.loss)}};
  if (example.hardest) json["hardest"] = true;
  if (example.wrong) json["wrong"] = true;
  if (!example.said.empty()) json["target"] = example.target, json["prediction"] = example.said;
  for (const auto& [name, picture] : example.pictures)
    json["pictures"].push_back({{"name", name}, {"png", base64(png(picture))}});
  for (const auto& [name, cell] : example.fields) json["fields"].push_back({name, cell});
  for (const auto& [text, loss] : example.tokens) json["tokens"].push_back({text, json_number(loss)});
  if (example.stored_size.height == 0) return json;
  json["height"] = example.stored_size.height;
  json["width"] = example.stored_size.width;
  json["boxes"] = LogLine::array();
  for (const auto& [box, score] : example.boxes) {
    LogLine each{
        {"ymin", box.ymin}, {"xmin", box.xmin}, {"ymax", box.ymax}, {"xmax", box.xmax}, {"class", box.label}};
    if (score) each["score"] = *score;
    json["boxes"].push_back(each);
  }
  return json;
}

}  // namespace

std::string write_evaluation(const std::string& directory, const std::string& weights,
                             const Evaluation& evaluation) {
  LogLine json{{"weights", weights}, {"eval", JsonFields::write(evaluation.values)}};
  const std::size_t classes = evaluation.classes.size();
  if (classes > 0) json["classes"] = evaluation.classes;
  for (std::size_t label = 0; label < classes; ++label) {
    LogLine row = LogLine::array();
    for (std::size_t said = 0; said < classes; ++said)
      row.push_back(static_cast<std::int64_t>(evaluation.confusion[label * classes + said]));
    json["confusion"].push_back(row);
  }
  for (std::size_t label = 0; label < evaluation.class_boxes.size(); ++label) {
    const auto& [name, boxes] = evaluation.class_boxes[label];
    LogLine each{{"name", name}, {"boxes", static_cast<std::int64_t>(boxes)}};
    for (const auto& [key, value] : class_results_of(evaluation, label)) each[key] = json_number(value);
    json["box_classes"].push_back(each);
  }
  for (const Example& example : evaluation.examples) json["examples"].push_back(json_of(example));
  // Names and tokens may be cut within a character.
  const std::string text = json.dump(-1, ' ', false, LogLine::error_handler_t::replace) + "\n";
  const std::error_code refusal = replace_file(directory + "/" + kEvaluationFile, text);
  return refusal ? refusal.message() : "";
}

}  // namespace lockstep::trainer
