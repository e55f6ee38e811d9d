#include "tools/scaling/study_forecast.h"

#include <nlohmann/json.hpp>

namespace lockstep::scaling {

Mode mode_of(const nlohmann::ordered_json& json) {
  return json.at("mode") == "weak" ? Mode::weak : Mode::strong;
}

nlohmann::ordered_json forecast_json(const StudyForecast& outlook) {
  nlohmann::ordered_json points = nlohmann::ordered_json::array(),
                         alternatives = nlohmann::ordered_json::array();
  for (const Predicted& point : outlook.points)
    points.push_back({{"mode", mode_name(point.mode)},
                      {"ranks", point.ranks},
                      {"global_batch", point.batch},
                      {"schedule", point.schedule},
                      {"step_ms", point.step_ms},
                      {"compute_ms", point.compute_ms},
                      {"even_compute_ms", point.even_ms},
                      {"speedup", point.speedup},
                      {"efficiency", point.efficiency()},
                      {"nodes", point.nodes},
                      {"speedup_low", point.speedup_low},
                      {"speedup_high", point.speedup_high},
                      {"unexplained_ms", point.unexplained_ms},
                      {"default_link", point.default_link}});
  nlohmann::ordered_json checks = nlohmann::ordered_json::array();
  for (const CheckedPoint& each : outlook.checks)
    checks.push_back({{"mode", mode_name(each.mode)},
                      {"ranks", each.ranks},
                      {"measured_ms", each.measured_ms},
                      {"model_ms", each.model_ms}});
  for (const Alternative& each : outlook.alternatives)
    alternatives.push_back(
        {{"mode", mode_name(each.mode)}, {"settings", each.settings}, {"gain", each.gain}});
  return {{"machine", outlook.machine},
          {"points", points},
          {"alternatives", alternatives},
          {"notes", outlook.notes},
          {"checks", checks}};
}

StudyForecast read_forecast(const nlohmann::ordered_json& json) {
  StudyForecast outlook{.machine = json.at("machine"),
                        .notes = json.at("notes").get<std::vector<std::string>>()};
  for (const nlohmann::ordered_json& point : json.at("points"))
    outlook.points.push_back({.mode = mode_of(point),
                              .ranks = point.at("ranks"),
                              .batch = point.at("global_batch"),
                              .schedule = point.at("schedule"),
                              .step_ms = point.at("step_ms"),
                              .compute_ms = point.at("compute_ms"),
                              .even_ms = point.at("even_compute_ms"),
                              .speedup = point.at("speedup"),
                              .nodes = point.value("nodes", 0),
                              .speedup_low = point.value("speedup_low", 0.0),
                              .speedup_high = point.value("speedup_high", 0.0),
                              .unexplained_ms = point.value("unexplained_ms", 0.0),
                              .default_link = point.value("default_link", false)});
  for (const nlohmann::ordered_json& each : json.value("checks", nlohmann::ordered_json::array()))
    outlook.checks.push_back({mode_of(each), each.at("ranks"), each.at("measured_ms"), each.at("model_ms")});
  for (const nlohmann::ordered_json& each : json.at("alternatives"))
    outlook.alternatives.push_back({mode_of(each), each.at("settings"), each.at("gain")});
  return outlook;
}

}  // namespace lockstep::scaling
