#include "data/schema/boxes/box_format.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"

namespace lockstep::data {
namespace {

/// ExtremeWeather's site and its converter, Pascal VOC, COCO and YOLO, and their transposes.
constexpr std::array<std::array<const char*, kBoxColumns>, 9> kCommonBoxColumns{
    {{"ymin", "xmin", "ymax", "xmax", "class"},
     {"xmin", "ymin", "xmax", "ymax", "class"},
     {"ymin", "ymax", "xmin", "xmax", "class"},
     {"xmin", "xmax", "ymin", "ymax", "class"},
     {"xmin", "ymin", "width", "height", "class"},
     {"ymin", "xmin", "height", "width", "class"},
     {"class", "xmin", "ymin", "xmax", "ymax"},
     {"class", "ymin", "xmin", "ymax", "xmax"},
     {"class", "xcentre", "ycentre", "width", "height"}}};

/// As a fraction of the image: relative coordinates are often rounded to four digits.
constexpr double kBoxRounding = 1e-4;
/// Classes are fed as f32, which holds integers up to this.
constexpr std::int64_t kMostBoxClasses = 1 << 24;

}  // namespace

bool is_unused_row(StoredBox row) {
  return std::ranges::all_of(row, [](double value) { return value == -1; });
}

BoxFormat::BoxFormat(const Options& settings)
    : BoxFormat(settings.texts("box_columns"), settings.text("box_coordinates"),
                settings.integer("first_label")) {
  if (is_complete()) return;
  throw Error(
      Fault::config,
      fmt::format("{} is [{}], which does not describe a box", settings.where("box_columns"),
                  fmt::join(columns_, ", ")),
      "list five columns: class; ymin with ymax or height, or ycentre with height; and likewise xmin, "
      "xmax, xcentre and width");
}

BoxFormat::BoxFormat(std::vector<std::string> columns, std::string coordinates, std::int64_t first_label)
    : columns_(std::move(columns)), coordinates_(std::move(coordinates)), first_label_(first_label) {
  // Files that have the classes in another dataset have four columns.
  if (std::ssize(columns_) == kBoxColumns - 1 && std::ranges::count(columns_, "class") == 0)
    columns_.emplace_back("class");
  const auto place = [&](const char* name) {
    const auto found = std::ranges::find(columns_, name);
    return found == columns_.end() ? -1 : static_cast<int>(found - columns_.begin());
  };
  y_ = {place("ymin"), place("ymax"), std::max(place("ycentre"), place("ycenter")), place("height")};
  x_ = {place("xmin"), place("xmax"), std::max(place("xcentre"), place("xcenter")), place("width")};
  class_ = place("class");
}

std::vector<std::string> BoxFormat::coordinate_columns() const {
  std::vector<std::string> names = columns_;
  std::erase(names, "class");
  return names;
}

bool BoxFormat::is_complete() const {
  const auto has_extent = [](const Axis& axis) {
    return axis.low >= 0 ? axis.high >= 0 || axis.size >= 0 : axis.centre >= 0 && axis.size >= 0;
  };
  return std::ssize(columns_) == kBoxColumns && class_ >= 0 && has_extent(y_) && has_extent(x_);
}

std::array<double, 2> BoxFormat::extent(StoredBox row, const Axis& axis, std::int64_t pixels) const {
  const double unit = is_relative() ? static_cast<double>(pixels) : 1;
  const auto at = [&](int column) { return row[static_cast<std::size_t>(column)] * unit; };
  const double low = axis.low >= 0 ? at(axis.low) : at(axis.centre) - at(axis.size) / 2;
  return {low, axis.high < 0 ? low + at(axis.size) : at(axis.high) + (coordinates_ == "inclusive" ? 1 : 0)};
}

DecodedBox BoxFormat::decode(StoredBox row, const BoxLimits& limits) const {
  if (!std::ranges::all_of(row, [](double value) { return std::isfinite(value); }))
    return {.box = {}, .flaw = BoxFlaw::not_finite};
  const double stored_label = row[static_cast<std::size_t>(class_)];
  const double label = stored_label - static_cast<double>(first_label_);
  const auto classes = static_cast<double>(limits.classes > 0 ? limits.classes : kMostBoxClasses);
  if (label < 0 || label >= classes || label != std::floor(label))
    return {.box = {}, .flaw = stored_label == -1 ? BoxFlaw::partly_padded : BoxFlaw::bad_class};
  if (std::ranges::count(row, -1.0) == kBoxColumns - 1) return {.box = {}, .flaw = BoxFlaw::partly_padded};
  const auto [ymin, ymax] = extent(row, y_, limits.image.height);
  const auto [xmin, xmax] = extent(row, x_, limits.image.width);
  if (ymin > ymax || xmin > xmax) return {.box = {}, .flaw = BoxFlaw::inverted};
  const auto height = static_cast<double>(limits.image.height),
             width = static_cast<double>(limits.image.width);
  const auto within = [](double at, double size) { return static_cast<float>(std::clamp(at, 0.0, size)); };
  const LabelledBox box{within(ymin, height), within(xmin, width), within(ymax, height), within(xmax, width),
                        static_cast<std::int32_t>(label)};
  const double excess = std::max({-ymin / height, -xmin / width, ymax / height - 1, xmax / width - 1});
  return {box, excess > kBoxRounding ? BoxFlaw::outside : box.area() > 0 ? BoxFlaw::none : BoxFlaw::no_area};
}

std::string BoxFormat::flaw_text(BoxFlaw flaw, const BoxLimits& limits) const {
  const std::string columns = fmt::format("as [{}]", fmt::join(columns_, ", "));
  switch (flaw) {
    case BoxFlaw::not_finite:
      return "contains NaN or Inf";
    case BoxFlaw::partly_padded:
      return "is partly padding: an unused row is -1 in every column";
    case BoxFlaw::inverted:
      return columns + " has a minimum greater than its maximum";
    case BoxFlaw::outside:
      return fmt::format("{} extends outside the image of height {} and width {}", columns,
                         limits.image.height, limits.image.width);
    case BoxFlaw::bad_class:
      return fmt::format(
          "{} has a class that is not an integer from {}{}", columns, first_label_,
          limits.classes > 0 ? fmt::format(" to {}", first_label_ + limits.classes - 1) : " up");
    case BoxFlaw::no_area:
    case BoxFlaw::none:
      break;
  }
  return columns + " has no area";
}

std::vector<BoxFormat> BoxFormat::alternatives() const {
  std::vector<std::vector<std::string>> orders{columns_};
  for (const auto& common : kCommonBoxColumns)
    if (!std::ranges::equal(common, columns_)) orders.emplace_back(common.begin(), common.end());
  std::vector<BoxFormat> formats;
  for (const auto& columns : orders) {
    for (const std::int64_t first : {first_label_, first_label_ == 0 ? std::int64_t{1} : 0}) {
      formats.push_back({columns, coordinates_, first});
      formats.push_back({columns, coordinates_ == "exclusive" ? "relative" : "exclusive", first});
    }
  }
  formats.erase(formats.begin());
  const auto changes = [&](const BoxFormat& each) {
    return (each.columns_ != columns_ ? 1 : 0) + (each.coordinates_ != coordinates_ ? 1 : 0) +
           (each.first_label_ != first_label_ ? 1 : 0);
  };
  std::ranges::stable_sort(formats, {}, changes);
  return formats;
}

std::string BoxFormat::changes_from(const BoxFormat& other) const {
  std::vector<std::string> changes;
  if (columns_ != other.columns_)
    changes.push_back(fmt::format("data.box_columns to [{}]", fmt::join(columns_, ", ")));
  if (coordinates_ != other.coordinates_) changes.push_back("data.box_coordinates to " + coordinates_);
  if (first_label_ != other.first_label_)
    changes.push_back(fmt::format("data.first_label to {}", first_label_));
  return fmt::format("{}", fmt::join(changes, " and "));
}

}  // namespace lockstep::data
