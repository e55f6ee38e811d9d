#include "analysis/forecast/calibration.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <iterator>

#include "analysis/scaling/study.h"
#include "core/error.h"

namespace lockstep::forecast {

namespace {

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

static void list_fields(trainer::JsonFields& field, ComputeTime& self) {
  LOCKSTEP_REQUIRED_FIELDS(settings, batch, step_s, jitter);
  field.check(self.batch > 0);
}

static void list_fields(trainer::JsonFields& field, Calibration& self) {
  field.format("lockstep-calibration", 1);
  LOCKSTEP_REQUIRED_FIELDS(compute, networks);
}

Calibration read_calibration(const std::string& folder) {
  Calibration calibration;
  std::error_code unknown;
  const std::string file = calibration_file(folder);
  if (!std::filesystem::exists(file, unknown) ||
      trainer::JsonFields::read(trainer::read_json_file(file), calibration))
    return calibration;
  throw Error(Fault::config, "'" + file + "' is not a valid calibration",
              "delete it and run `lockstep scale` again to repeat the calibration");
}

void save_calibration(const Calibration& calibration, const std::string& folder) {
  scaling::write_output(calibration_file(folder), trainer::JsonFields::text(calibration));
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

std::optional<bench::NetworkTimes> merged_network(const Calibration& calibration) {
  std::optional<bench::NetworkTimes> merged;
  for (bench::NetworkTimes network : calibration.networks) {
    if (merged && network.inside.swaps.empty()) network.inside = merged->inside;
    if (merged && network.across.swaps.empty()) network.across = merged->across;
    merged = std::move(network);
  }
  return merged;
}

FittedLink fit_link(const bench::LinkTimes& times) {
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

}  // namespace lockstep::forecast
