#include "tools/forecast/calibration.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <fstream>
#include <iterator>

#include "core/error.h"
#include "core/json_text.h"
#include "core/system/output.h"

namespace lockstep::trainer {

namespace {

constexpr const char* kCalibrationFormat = "lockstep-calibration";

std::string calibration_file(const std::string& folder) { return folder + "/calibration.json"; }

}  // namespace

void ComputeCurve::scale(double factor) {
  for (auto& [batch, seconds] : points_) seconds *= factor;
}

double ComputeCurve::fixed_s() const {
  if (points_.size() < 2) return 0;
  const auto& [small, small_s] = *points_.begin();
  const auto& [large, large_s] = *std::next(points_.begin());
  const double per_sample = (large_s - small_s) / static_cast<double>(large - small);
  return std::clamp(small_s - per_sample * static_cast<double>(small), 0.0,
                    std::min(small_s, points_.rbegin()->second));
}

double ComputeCurve::at(std::int64_t batch) const {
  const auto above = points_.lower_bound(batch);
  if (above == points_.begin() || above == points_.end()) {
    const auto& [nearest, seconds] = above == points_.end() ? *points_.rbegin() : *above;
    return std::lerp(fixed_s(), seconds, static_cast<double>(batch) / static_cast<double>(nearest));
  }
  const auto below = std::prev(above);
  return std::lerp(
      below->second, above->second,
      static_cast<double>(batch - below->first) / static_cast<double>(above->first - below->first));
}

Calibration read_calibration(const std::string& folder) try {
  std::ifstream in(calibration_file(folder));
  if (!in) return {};
  const auto json = parse_json<nlohmann::ordered_json>(std::string(std::istreambuf_iterator<char>(in), {}));
  if (json.at("format") != kCalibrationFormat || json.at("version") != 1)
    throw nlohmann::ordered_json::other_error::create(501, "another format", &json);
  Calibration calibration;
  for (const auto& each : json.at("compute")) {
    calibration.compute.push_back({each.at("settings").get<std::vector<std::string>>(), each.at("batch"),
                                   each.at("step_s"), each.at("jitter")});
    if (calibration.compute.back().batch < 1)
      throw nlohmann::ordered_json::other_error::create(501, "no samples", &each);
  }
  for (const auto& each : json.at("networks")) calibration.networks.push_back(network_from_json(each));
  return calibration;
} catch (const nlohmann::ordered_json::exception&) {
  throw Error(Fault::config, "'" + calibration_file(folder) + "' is not a valid calibration",
              "delete it and run `lockstep scale` again to repeat the calibration");
}

void save_calibration(const Calibration& calibration, const std::string& folder) {
  nlohmann::ordered_json json{{"format", kCalibrationFormat}, {"version", 1}};
  json["compute"] = json["networks"] = nlohmann::ordered_json::array();
  for (const ComputeTime& each : calibration.compute)
    json["compute"].push_back({{"settings", each.settings},
                               {"batch", each.batch},
                               {"step_s", each.step_s},
                               {"jitter", each.jitter}});
  for (const NetworkTimes& each : calibration.networks) json["networks"].push_back(network_json(each));
  const std::string file = calibration_file(folder);
  if (const std::error_code refusal = replace_file(file, json.dump(2) + "\n"))
    throw Error(Fault::config, "cannot write '" + file + "': " + refusal.message(),
                "choose another --output");
}

// Kernels change most between the smallest sizes, so 1 and 2 are always included.
std::vector<std::int64_t> calibration_batches(std::int64_t batch, std::int64_t microbatch) {
  std::vector<std::int64_t> batches;
  if (microbatch > 0 && microbatch < batch) {
    batches.push_back(batch / microbatch * microbatch);
    batch = microbatch;
  }
  for (; batch > 0; batch = batch > 2 ? std::max<std::int64_t>(2, batch / 4) : batch - 1)
    if (batches.empty() || batch < batches.back()) batches.push_back(batch);
  return batches;
}

std::vector<std::string> compute_settings(std::vector<std::string> settings) {
  std::erase_if(settings, [](const std::string& setting) {
    const std::string section = setting.substr(0, setting.find_first_of(".="));
    return section == "allreduce" || section == "compress" || section == "exchange" || section == "sync" ||
           section == "transport";
  });
  return settings;
}

std::vector<std::string> link_settings(std::vector<std::string> settings) {
  std::erase_if(settings, [](const std::string& setting) {
    const std::string section = setting.substr(0, setting.find_first_of(".="));
    return section != "transport" && section != "device";
  });
  return settings;
}

int calibration_steps(double step_s) {
  const double least = std::clamp(4 / step_s, 3.0, 8.0);
  return static_cast<int>(std::clamp(1 / step_s, least, 60.0));
}

double jitter_from_quantiles(double median, double p95) {
  constexpr double kP95 = 1.645;  // in standard deviations
  return std::clamp((p95 / median - 1) / kP95, 0.0, 1.0);
}

FittedLink fit_link(const LinkTimes& times) {
  const auto& [last, last_s] = times.swaps.back();
  const auto& [before, before_s] = *(times.swaps.end() - 3);
  const double mean = last_s / last, slope = (last_s - before_s) / (last - before);
  const comm::Line shared{times.swaps.front().second, slope > mean / 4 ? slope : mean};
  FittedLink link{{shared.latency_s, shared.s_per_byte / times.sharing}, {.gap_s = times.gap_s}};
  for (const auto& [bytes, seconds] : times.swaps)
    link.costs.extra.emplace_back(bytes, seconds - shared.at(bytes));
  return link;
}

std::string describe_link(const comm::Line& line) {
  const double gbit = 8e-9 / line.s_per_byte, us = 1e6 * line.latency_s;
  return (gbit < 1 ? fmt::format("{:.4g} Mbit/s", 1e3 * gbit) : fmt::format("{:.4g} Gbit/s", gbit)) +
         " and " + (us < 999.5 ? fmt::format("{:.3g} us", us) : fmt::format("{:.3g} ms", us / 1e3));
}

}  // namespace lockstep::trainer
