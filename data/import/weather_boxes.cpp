// Only additions, multiplications, divisions and square roots are used, so every machine writes the same
// bits.
#include "data/import/weather_boxes.h"

#include <algorithm>
#include <array>
#include <cmath>

#include <spdlog/fmt/fmt.h>

#include "data/loader/move_boxes.h"
#include "data/schema/boxes/box_targets.h"
#include "data/schema/statistics.h"

namespace lockstep::data {
namespace {

constexpr std::array kMapChannels{"moisture", "pressure", "wind_east", "wind_north"};
constexpr const char* kStormNames = "tropical cyclone\nextratropical cyclone\natmospheric river";
enum StormKind : std::int32_t { kTropical, kExtratropical, kRiver, kStormKinds };
constexpr std::int64_t kMapBoxRows = 15;  ///< as in ExtremeWeather
constexpr int kMostStorms = 5;
constexpr double kCalmShare = 0.125;  ///< of the frames
constexpr float kMapRounding = 64;    ///< values are multiples of 1/64, which compress well

/// An event with an elliptic outline. Lengths are in pixels.
struct Storm {
  StormKind kind;
  double y = 0, x = 0;
  double along_y = 0, along_x = 1;  ///< the direction of the long axis
  double length = 0, breadth = 0;   ///< the semi-axes
  double strength = 0, spin = 1;

  /// Half the sides of the bounding box.
  [[nodiscard]] double reach_y() const { return reach(along_y, along_x); }
  [[nodiscard]] double reach_x() const { return reach(along_x, along_y); }
  [[nodiscard]] double reach(double of_length, double of_breadth) const {
    return std::sqrt(length * length * of_length * of_length + breadth * breadth * of_breadth * of_breadth);
  }

  /// What it adds to each of kMapChannels at this offset from its centre; 0 outside the outline.
  [[nodiscard]] std::array<double, kMapChannels.size()> anomaly(double down, double across) const {
    const double u = (down * along_y + across * along_x) / length;
    const double v = (down * along_x - across * along_y) / breadth;
    const double radius_squared = u * u + v * v;
    if (radius_squared >= 1) return {};
    const double dome = strength * (1 - radius_squared), swirl = 2.5 * spin * dome / length;
    if (kind == kRiver) return {1.2 * dome, 0, 0.8 * spin * along_x * dome, 0.8 * spin * along_y * dome};
    if (kind == kTropical) return {1.2 * dome, -dome, -down * swirl, across * swirl};
    return {0.7 * u * dome, -1.2 * dome, -0.7 * down * swirl, 0.7 * across * swirl};
  }
};

Storm draw_storm(WeatherDraws& draws, PlaneSize size) {
  // Semi-axes on a grid of 64 x 96: the least and greatest length, and the breadth as a share of it.
  constexpr std::array<std::array<double, 3>, kStormKinds> kSizes{{{4, 6, 1}, {9, 14, 0.85}, {13, 20, 0.2}}};
  const auto height = static_cast<double>(size.height), width = static_cast<double>(size.width);
  const int kind = std::min(static_cast<int>(draws.between(0, kStormKinds)), kStormKinds - 1);
  const auto& [least, most, ratio] = kSizes.at(static_cast<std::size_t>(kind));
  Storm storm{static_cast<StormKind>(kind)};
  storm.length = std::max(1.5, draws.between(least, most) * std::min(height / 64, width / 96));
  storm.breadth = std::max(1.0, ratio * storm.length);
  const double slope = draws.between(-0.7, 0.7);  // the tangent of half the angle to the equator
  storm.along_y = 2 * slope / (1 + slope * slope);
  storm.along_x = (1 - slope * slope) / (1 + slope * slope);
  storm.y = draws.between(storm.reach_y(), height - storm.reach_y());
  storm.x = draws.between(0, width);
  storm.strength = draws.between(2, 3.5);
  storm.spin = draws.sign();
  return storm;
}

/// Events whose boxes do not overlap.
std::vector<Storm> draw_storms(WeatherDraws& draws, PlaneSize size) {
  std::vector<Storm> storms;
  if (draws.between(0, 1) < kCalmShare) return storms;
  for (auto tries = static_cast<int>(draws.between(2, kMostStorms + 1)); tries > 0; --tries) {
    const Storm next = draw_storm(draws, size);
    const auto overlaps = [&](const Storm& other) {
      const double apart = std::abs(other.x - next.x);
      return std::abs(other.y - next.y) < other.reach_y() + next.reach_y() &&
             std::min(apart, static_cast<double>(size.width) - apart) < other.reach_x() + next.reach_x();
    };
    if (std::ranges::none_of(storms, overlaps)) storms.push_back(next);
  }
  return storms;
}

/// Boxes in whole pixels, cut at longitude 0 as a periodic shift would cut them.
std::vector<LabelledBox> boxes_of_storms(const std::vector<Storm>& storms, PlaneSize size) {
  constexpr double kLeastVisible = 0.25;
  const auto pixel = [](double at) { return static_cast<float>(std::floor(at + 0.5)); };
  std::vector<LabelledBox> boxes;
  boxes.reserve(storms.size());
  for (const Storm& storm : storms)
    boxes.push_back({pixel(storm.y - storm.reach_y()), pixel(storm.x - storm.reach_x()),
                     pixel(storm.y + storm.reach_y()), pixel(storm.x + storm.reach_x()), storm.kind});
  const Transform whole{
      {AxisTransform{},
       {.stored = size.height, .output = size.height, .length = size.height},
       {.stored = size.width, .output = size.width, .length = size.width, .border = Border::wrap}}};
  return move_boxes(boxes, whole, kLeastVisible);
}

/// Adds random values on a lattice of `cells` x `cells`, smoothly interpolated and periodic along the width.
void add_periodic_noise(float* plane, PlaneSize size, WeatherDraws& draws, std::size_t cells,
                        double strength) {
  std::vector<float> lattice((cells + 1) * cells);
  for (float& value : lattice) value = static_cast<float>(draws.between(-strength, strength));
  const auto places = [cells](std::int64_t pixels) {
    std::vector<std::pair<std::size_t, float>> all;  // the cell, and the weight of the next one
    for (std::int64_t i = 0; i < pixels; ++i) {
      const double at =
          (static_cast<double>(i) + 0.5) * static_cast<double>(cells) / static_cast<double>(pixels);
      const auto part = static_cast<float>(at - std::floor(at));
      all.emplace_back(static_cast<std::size_t>(at), part * part * (3 - 2 * part));
    }
    return all;
  };
  const auto columns = places(size.width);
  std::vector<float> line(cells + 1);
  for (const auto& [row, below] : places(size.height)) {
    for (std::size_t i = 0; i <= cells; ++i)
      line[i] =
          lattice[row * cells + i % cells] * (1 - below) + lattice[(row + 1) * cells + i % cells] * below;
    for (const auto& [column, right] : columns)
      *plane++ += line[column] * (1 - right) + line[column + 1] * right;
  }
}

/// Channels beyond kMapChannels repeat them more weakly, like higher levels of the atmosphere.
void add_storm(float* plane, PlaneSize size, std::size_t channel, const Storm& storm) {
  const std::size_t level = channel / kMapChannels.size();
  const double weight = 1 / (1 + static_cast<double>(level));
  const auto pixel = [](double at) { return static_cast<std::int64_t>(std::floor(at)); };
  const std::int64_t last_row = std::min(size.height - 1, pixel(storm.y + storm.reach_y()));
  for (std::int64_t row = std::max<std::int64_t>(0, pixel(storm.y - storm.reach_y())); row <= last_row;
       ++row) {
    for (std::int64_t col = pixel(storm.x - storm.reach_x()); col <= pixel(storm.x + storm.reach_x());
         ++col) {
      const auto values =
          storm.anomaly(static_cast<double>(row) + 0.5 - storm.y, static_cast<double>(col) + 0.5 - storm.x);
      plane[row * size.width + (col + size.width) % size.width] +=
          static_cast<float>(weight * values.at(channel % kMapChannels.size()));
    }
  }
}

std::vector<float> draw_map(WeatherDraws& draws, const Shape& shape, const std::vector<Storm>& storms) {
  const PlaneSize size{shape[1], shape[2]};
  std::vector<float> map(static_cast<std::size_t>(shape.count()));
  for (std::int64_t channel = 0; channel < shape[0]; ++channel) {
    float* const plane = map.data() + channel * size.height * size.width;
    add_periodic_noise(plane, size, draws, 3, 0.9);
    add_periodic_noise(plane, size, draws, 9, 0.5);
    add_periodic_noise(plane, size, draws, 32, 0.25);
    for (const Storm& storm : storms) add_storm(plane, size, static_cast<std::size_t>(channel), storm);
  }
  for (float& value : map) value = std::floor(value * kMapRounding + 0.5F) / kMapRounding;
  return map;
}

std::string map_channel_names(std::int64_t channels) {
  std::string names;
  for (std::size_t i = 0; i < static_cast<std::size_t>(channels); ++i) {
    const std::size_t level = i / kMapChannels.size();
    names += fmt::format("{}{}{}", i > 0 ? "\n" : "", kMapChannels.at(i % kMapChannels.size()),
                         level > 0 ? fmt::format("_{}", level) : "");
  }
  return names;
}

Shape map_shape(const Options& settings) {
  const auto extent = [&](const char* key) {
    return settings.integer(settings.given("side") && !settings.given(key) ? "side" : key);
  };
  return {settings.integer("channels"), extent("height"), extent("width")};
}

}  // namespace

Written generate_weather_boxes(const Options& settings) {
  constexpr std::int64_t kTrainFrames = 512, kTestFrames = 128;
  SetWriter writer(settings);
  const Shape shape = map_shape(settings);
  const auto seed = static_cast<std::uint64_t>(settings.integer("seed"));
  const std::vector<TensorSpec> tensors{{"images", Dtype::f32, shape},
                                        {"boxes", Dtype::i32, Shape{kMapBoxRows, kBoxColumns}},
                                        {kLabelledFlag, Dtype::u8, Shape{}}};
  ChannelStatistics statistics(tensors.front());
  for (const bool train : {true, false}) {
    const std::string split = train ? "train" : "test";
    const std::int64_t frames = settings.given(split) ? settings.integer(split)
                                : train               ? kTrainFrames
                                                      : kTestFrames;
    const double share = train ? settings.real("unlabelled") : 0;
    writer.begin_split(split, tensors);
    for (std::int64_t frame = 0; frame < frames; ++frame) {
      WeatherDraws draws(seed, "weather " + split, frame);
      const std::vector<Storm> storms = draw_storms(draws, {shape[1], shape[2]});
      const std::vector<float> map = draw_map(draws, shape, storms);
      if (train) static_cast<void>(statistics.add(bytes_of(map), 1));
      const bool labelled = std::floor(static_cast<double>(frame + 1) * share) ==
                            std::floor(static_cast<double>(frame) * share);
      std::vector<float> rows(static_cast<std::size_t>(tensors[1].shape.count()), -1);
      if (labelled) write_boxes(boxes_of_storms(storms, {shape[1], shape[2]}), rows);
      const std::vector<std::int32_t> boxes(rows.begin(), rows.end());
      const auto flag = static_cast<std::byte>(labelled);
      writer.append(1, std::array{bytes_of(map), bytes_of(boxes), &flag});
    }
  }
  writer.fact("classes", std::int64_t{kStormKinds});
  writer.fact("class_names", kStormNames);
  writer.fact("channel_names", map_channel_names(shape[0]));
  writer.fact("mean", statistics.mean());
  writer.fact("deviation", statistics.deviation());
  if (!settings.given("source")) writer.fact("source", "lockstep data generate weather --task boxes");
  return writer.finish();
}

}  // namespace lockstep::data
