#include "job/bottleneck/lines.h"

#include <algorithm>
#include <array>
#include <cstring>
#include <functional>
#include <nlohmann/json.hpp>
#include <span>
#include <utility>

namespace lockstep::trainer {

namespace {

using LinePlaces = std::map<LineSamples::Place, LineSamples::Weight>;

/// The fewest samples for which a line is reported, because fewer may have hit it by chance. Predicting a
/// gain needs more samples, to keep the error below a quarter.
constexpr double kSamplesToName = 3, kSamplesToPredict = 16;

/// The slowest lines of one activity on one rank.
struct PackedLines {
  struct Line {
    std::array<char, 160> file = {};  ///< holds LONGEST_FILE of lines.py
    std::array<char, 48> function = {};
    int line = 0;
    bool outside_model = false;
    LineSamples::Weight weight;
  };
  double seconds = 0;  ///< the time of the whole activity, including lines that are not listed
  std::array<Line, 5> lines = {};
};

struct SlowestRank {
  float seconds = 0;
  int rank = 0;
};

PackedLines packed_lines(const LinePlaces& places) {
  PackedLines packed;
  std::vector<std::pair<LineSamples::Place, LineSamples::Weight>> named;
  for (const auto& [place, weight] : places) {
    packed.seconds += weight.seconds;
    if (!place.file.empty()) named.emplace_back(place, weight);
  }
  std::ranges::stable_sort(named, std::greater(), [](const auto& each) { return each.second.seconds; });
  for (std::size_t i = 0; i < std::min(named.size(), packed.lines.size()); ++i) {
    const auto& [place, weight] = named[i];
    PackedLines::Line& line = packed.lines[i];
    line = {.line = place.line, .outside_model = place.outside_model, .weight = weight};
    place.file.copy(line.file.data(), line.file.size() - 1);
    place.function.copy(line.function.data(), line.function.size() - 1);
  }
  return packed;
}

/// Divides `ms` among the sampled lines. It adds a line's samples from inside and outside the model, unless
/// `only_outside` is set.
std::vector<SlowLine> lines_of(const LinePlaces& places, double ms, double fewest_samples,
                               bool only_outside) {
  double all_s = 0;
  LineSamples merged;
  for (const auto& [place, weight] : places) {
    all_s += weight.seconds;
    if (!place.file.empty() && (place.outside_model || !only_outside))
      merged.add(Activity::other, {place.file, place.line, place.function}, weight);
  }
  std::vector<SlowLine> lines;
  for (const auto& [place, weight] : merged.places[Activity::other])
    if (weight.samples >= fewest_samples && all_s > 0)
      lines.push_back({place.file, place.line, place.function, ms * weight.seconds / all_s});
  std::ranges::stable_sort(lines, std::greater(), &SlowLine::ms);
  return lines;
}

}  // namespace

void LineSamples::add(Activity activity, const Place& place, Weight weight) {
  Weight& sum = places[activity][place];
  sum.seconds += weight.seconds;
  sum.samples += weight.samples;
}

LineSamples& LineSamples::operator+=(const LineSamples& more) {
  for (std::size_t i = 0; i < kActivities; ++i)
    for (const auto& [place, weight] : more.places.values[i]) add(static_cast<Activity>(i), place, weight);
  return *this;
}

std::vector<SlowLine> LineSamples::divide(Activity activity, double ms) const {
  return lines_of(places[activity], ms, kSamplesToName, false);
}

/// A line is outside the model if it runs between modules, as a metric does. Removing it would save its time.
std::vector<SlowLine> LineSamples::outside_model(double forward_ms) const {
  return lines_of(places[Activity::forward], forward_ms, kSamplesToPredict, true);
}

ObservedCode read_observed_code(const std::string& json) {
  const nlohmann::json report = nlohmann::json::parse(json);
  ObservedCode code{.settings = report.at("settings").get<std::vector<std::string>>()};
  for (const nlohmann::json& sample : report.at("samples")) {
    const auto [activity, seconds, file, line, function, outside_model] =
        sample.get<std::tuple<std::size_t, double, std::string, int, std::string, bool>>();
    if (activity < kActivities)
      code.lines.add(static_cast<Activity>(activity), {file, line, function, outside_model}, {seconds, 1});
  }
  return code;
}

std::vector<SlowLine> merge_repeats(const std::vector<SlowLine>& lines) {
  std::vector<SlowLine> merged;
  for (const SlowLine& line : lines) {
    const auto same = std::ranges::find_if(
        merged, [&](const SlowLine& each) { return each.file == line.file && each.line == line.line; });
    if (same == merged.end())
      merged.push_back(line);
    else
      same->ms += line.ms;
  }
  return merged;
}

LineSamples combine_lines(const LineSamples& own, comm::Control& control) {
  std::vector<PackedLines> packed;
  packed.reserve(kActivities);
  for (const LinePlaces& places : own.places.values) packed.push_back(packed_lines(places));
  std::vector<SlowestRank> slowest;
  slowest.reserve(kActivities);
  for (const PackedLines& each : packed)
    slowest.push_back({static_cast<float>(each.seconds), control.rank()});
  control.reduce(std::span(slowest), [](SlowestRank left, SlowestRank right) {
    return right.seconds > left.seconds ? right : left;
  });
  LineSamples combined;
  for (std::size_t i = 0; i < kActivities; ++i) {
    if (slowest[i].seconds <= 0) continue;
    const std::string bytes =
        control.broadcast({reinterpret_cast<const char*>(&packed[i]), sizeof(PackedLines)}, slowest[i].rank);
    std::memcpy(static_cast<void*>(&packed[i]), bytes.data(), sizeof(PackedLines));
    const auto activity = static_cast<Activity>(i);
    double rest_s = packed[i].seconds;
    for (const PackedLines::Line& each : packed[i].lines) {
      combined.add(activity, {each.file.data(), each.line, each.function.data(), each.outside_model},
                   each.weight);
      rest_s -= each.weight.seconds;
    }
    combined.add(activity, {}, {.seconds = std::max(rest_s, 0.0)});
  }
  return combined;
}

}  // namespace lockstep::trainer
