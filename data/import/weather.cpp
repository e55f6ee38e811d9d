#include "data/import/weather.h"

#include <algorithm>
#include <array>
#include <cmath>

#include "data/import/tools.h"
#include "data/import/weather_boxes.h"
#include "data/schema/statistics.h"

namespace lockstep::data {
namespace {

// Coordinates run from -1 to 1 across the field. Whatever the class, the background has random offsets,
// gradients, broad blobs of moisture and noise at three scales, so that sums over the field say little.
enum Channel : std::size_t { kTemperature, kMoisture, kWindEast, kWindNorth };
constexpr double kRounding = 64;  ///< fields are multiples of 1/64: they compress well, and little is lost

struct Vector {
  double x = 0;
  double y = 0;
};

double square(double value) { return value * value; }
/// Smooth bump: 1 at 0, falling like 1 / x^4.
double bump(double x) { return 1 / square(1 + x * x); }
/// Smooth step from -1 to 1.
double step(double x) { return x / std::sqrt(1 + x * x); }

/// A unit vector; the rational parametrisation of the circle needs no sine.
Vector draw_direction(WeatherDraws& draws) {
  const double t = draws.between(-1, 1);
  const double flip = draws.sign();
  return {(1 - t * t) / (1 + t * t) * flip, 2 * t / (1 + t * t) * flip};
}

Vector draw_point(WeatherDraws& draws, double reach) {
  const double x = draws.between(-reach, reach);
  return {x, draws.between(-reach, reach)};
}

class Field {
 public:
  explicit Field(std::int64_t side)
      : side_(side), values_(static_cast<std::size_t>(kWeatherChannels * side * side), 0) {}

  /// Adds f(position) to a channel.
  template <class Function>
  void add(Channel channel, const Function& f) {
    double* value = values_.data() + static_cast<std::int64_t>(channel) * side_ * side_;
    for (std::int64_t row = 0; row < side_; ++row) {
      for (std::int64_t col = 0; col < side_; ++col) *value++ += f(Vector{coordinate(col), coordinate(row)});
    }
  }

  [[nodiscard]] std::vector<float> rounded() const {
    std::vector<float> out;
    out.reserve(values_.size());
    for (const double value : values_) {
      out.push_back(static_cast<float>(std::floor(value * kRounding + 0.5) / kRounding));
    }
    return out;
  }

 private:
  [[nodiscard]] double coordinate(std::int64_t i) const {
    return (2 * static_cast<double>(i) + 1) / static_cast<double>(side_) - 1;
  }
  std::int64_t side_;
  std::vector<double> values_;
};

/// Random values on a coarse lattice, smoothly interpolated.
void add_noise(Field& field, Channel channel, WeatherDraws& draws, int cells, double strength) {
  const auto points = static_cast<std::size_t>(cells) + 1;
  std::vector<double> lattice(points * points);
  for (double& value : lattice) value = draws.between(-strength, strength);
  field.add(channel, [&](Vector at) {
    const double x = (at.x + 1) / 2 * cells;
    const double y = (at.y + 1) / 2 * cells;
    const auto col = std::min(static_cast<std::size_t>(x), points - 2);
    const auto row = std::min(static_cast<std::size_t>(y), points - 2);
    const double u = x - static_cast<double>(col);
    const double v = y - static_cast<double>(row);
    const double s = u * u * (3 - 2 * u);
    const double t = v * v * (3 - 2 * v);
    const double* corner = lattice.data() + row * points + col;
    return (corner[0] * (1 - s) + corner[1] * s) * (1 - t) +
           (corner[points] * (1 - s) + corner[points + 1] * s) * t;
  });
}

void add_background(Field& field, WeatherDraws& draws) {
  for (const Channel channel : {kTemperature, kMoisture, kWindEast, kWindNorth}) {
    const double offset = draws.between(-1.5, 1.5);
    const Vector slope = draw_point(draws, 0.7);
    field.add(channel, [&](Vector at) { return offset + slope.x * at.x + slope.y * at.y; });
    for (const auto& [cells, strength] : {std::pair(3, 0.8), std::pair(7, 0.45), std::pair(31, 0.45)}) {
      add_noise(field, channel, draws, cells, strength);
    }
  }
  for (int blob = 0; blob < 2; ++blob) {
    const Vector centre = draw_point(draws, 1);
    const double radius = draws.between(0.35, 0.7);
    const double strength = draws.between(-1.2, 1.2);
    field.add(kMoisture, [&](Vector at) {
      return strength * bump(std::sqrt(square(at.x - centre.x) + square(at.y - centre.y)) / radius);
    });
  }
}

/// A vortex of either sense with a moist, warm core.
void add_cyclone(Field& field, WeatherDraws& draws) {
  const Vector centre = draw_point(draws, 0.65);
  const double radius = draws.between(0.14, 0.3);
  const double strength = draws.between(1.6, 3.6);
  const double spin = draws.sign() * strength;
  const auto distance = [&](Vector at) {
    return std::sqrt(square(at.x - centre.x) + square(at.y - centre.y)) / radius;
  };
  const auto swirl = [&](Vector at) { return 1.6 * spin / radius / (1 + square(distance(at))); };
  field.add(kWindEast, [&](Vector at) { return -(at.y - centre.y) * swirl(at) * bump(distance(at) / 4); });
  field.add(kWindNorth, [&](Vector at) { return (at.x - centre.x) * swirl(at) * bump(distance(at) / 4); });
  field.add(kMoisture, [&](Vector at) { return 0.6 * strength * bump(distance(at)); });
  field.add(kTemperature, [&](Vector at) { return 0.5 * strength * bump(distance(at) * 1.5); });
}

/// A curved line: its signed distance across and its coordinate along.
struct Curve {
  Vector point, along;
  double curvature;
  explicit Curve(WeatherDraws& draws)
      : point(draw_point(draws, 0.5)), along(draw_direction(draws)), curvature(draws.between(-0.5, 0.5)) {}
  [[nodiscard]] double length(Vector at) const {
    return along.x * (at.x - point.x) + along.y * (at.y - point.y);
  }
  [[nodiscard]] double across(Vector at) const {
    return along.x * (at.y - point.y) - along.y * (at.x - point.x) + curvature * square(length(at));
  }
};

/// A sharp change of temperature and of the wind along the line, with a weak band of moisture.
void add_front(Field& field, WeatherDraws& draws) {
  const Curve line(draws);
  const double width = draws.between(0.04, 0.1);
  const double strength = draws.between(1.6, 3.2) * draws.sign();
  const double shear = draws.between(0.3, 0.8) * strength;
  field.add(kTemperature, [&](Vector at) { return strength * step(line.across(at) / width); });
  field.add(kWindEast, [&](Vector at) { return shear * line.along.x * step(line.across(at) / width); });
  field.add(kWindNorth, [&](Vector at) { return shear * line.along.y * step(line.across(at) / width); });
  field.add(kMoisture,
            [&](Vector at) { return 0.4 * std::abs(strength) * bump(line.across(at) / (2 * width)); });
}

/// A long narrow filament of moisture with wind along it.
void add_river(Field& field, WeatherDraws& draws) {
  const Curve line(draws);
  const double width = draws.between(0.1, 0.2);
  const double reach = draws.between(1.2, 2.4);
  const double strength = draws.between(1.6, 3.4);
  const double wind = draws.between(0.4, 1.0) * strength * draws.sign();
  const auto stream = [&](Vector at) {
    return bump(line.across(at) / width) * bump(line.length(at) / reach);
  };
  field.add(kMoisture, [&](Vector at) { return 1.3 * strength * stream(at); });
  field.add(kWindEast, [&](Vector at) { return wind * line.along.x * stream(at); });
  field.add(kWindNorth, [&](Vector at) { return wind * line.along.y * stream(at); });
}

using Event = void (*)(Field&, WeatherDraws&);
constexpr std::array<Event, kWeatherClasses> kEvents{nullptr, add_cyclone, add_front, add_river};
constexpr const char* kClassNames = "calm\ncyclone\nfront\nriver";
constexpr const char* kChannelNames = "temperature\nmoisture\nwind_east\nwind_north";

constexpr Setting kWeatherOwnSettings[] = {
    {"task", SettingType::text, "classes",
     "classes: one label per field; boxes: maps with bounding boxes of cyclones and atmospheric rivers",
     "classes|boxes"},
    {"train", SettingType::integer, "4096", "number of training samples; 512 by default for boxes",
     "[1,inf)"},
    {"test", SettingType::integer, "1024", "number of test samples; 128 by default for boxes", "[1,inf)"},
    {"side", SettingType::integer, "32", "height and width of the fields, in grid points", "[8,4096]"},
    {"height", SettingType::integer, "64", "for boxes: height of the maps, in grid points", "[8,4096]"},
    {"width", SettingType::integer, "96", "for boxes: width of the maps, in grid points", "[8,4096]"},
    {"channels", SettingType::integer, "4", "for boxes: number of channels", "[1,64]"},
    {"unlabelled", SettingType::real, "0.25", "for boxes: fraction of the training samples without labels",
     "[0,1)"},
    {"seed", SettingType::integer, "1", "random seed", "[0,inf)"},
};
constexpr auto kWeatherSettings = with_output(kWeatherOwnSettings);

Written generate_weather(const Options& settings) {
  if (settings.text("task") == "boxes") return generate_weather_boxes(settings);
  for (const char* key : {"height", "width", "channels", "unlabelled"})
    if (settings.given(key))
      throw Error(Fault::config, settings.where(key) + " applies only to the task boxes",
                  "set task to boxes, or remove it");
  SetWriter writer(settings);
  const std::int64_t side = settings.integer("side");
  const auto seed = static_cast<std::uint64_t>(settings.integer("seed"));
  const std::vector<TensorSpec> tensors{{"image", Dtype::f32, Shape{kWeatherChannels, side, side}},
                                        {"label", Dtype::i32, Shape{}}};
  ChannelStatistics statistics(tensors.front());
  std::int64_t index = 0;
  for (const char* split : {"train", "test"}) {
    writer.begin_split(split, tensors);
    for (const std::int64_t end = index + settings.integer(split); index < end; ++index) {
      const auto sample = weather_sample(seed, index, side);
      if (split == std::string("train")) static_cast<void>(statistics.add(bytes_of(sample.field), 1));
      const std::array<const std::byte*, 2> blocks{bytes_of(sample.field),
                                                   reinterpret_cast<const std::byte*>(&sample.label)};
      writer.append(1, blocks);
    }
  }
  writer.fact("classes", std::int64_t{kWeatherClasses});
  writer.fact("class_names", kClassNames);
  writer.fact("channel_names", kChannelNames);
  writer.fact("mean", statistics.mean());
  writer.fact("deviation", statistics.deviation());
  if (!settings.given("source")) writer.fact("source", "lockstep data generate weather");
  return writer.finish();
}

}  // namespace

WeatherSample weather_sample(std::uint64_t seed, std::int64_t index, std::int64_t side) {
  WeatherDraws draws(seed, "weather", index);
  Field field(side);
  add_background(field, draws);
  const auto label = static_cast<std::int32_t>(index % kWeatherClasses);
  if (const Event event = kEvents[static_cast<std::size_t>(label)]) event(field, draws);
  return {field.rounded(), label};
}

const DataTool kWeatherGenerator{
    "weather",
    "synthetic extreme weather: cyclones, fronts and atmospheric rivers, with class labels or boxes",
    kWeatherSettings, generate_weather};

}  // namespace lockstep::data
