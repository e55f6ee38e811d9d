#include "data/schema/cf/cf_grid.h"

#include <algorithm>
#include <chrono>
#include <cmath>
#include <functional>
#include <numbers>
#include <sstream>
#include <utility>

#include <zlib.h>

#include "data/numbers.h"
#include "data/schema/cf/cf_calendar.h"

namespace lockstep::data {
namespace {

constexpr double kNoPosition = 1e30;  ///< replaces NaN and fill values, so that coordinates can be sorted

bool is_any_of(std::string_view word, std::initializer_list<std::string_view> words) {
  return std::ranges::find(words, word) != words.end();
}

std::string variable_name(const std::string& path) { return path.substr(path.rfind('/') + 1); }

/// CF conventions, sections 4.1 to 4.4, and the usual names.
std::string coordinate_role(const Hdf5File& file, const std::string& path) {
  const auto attribute = [&](const char* key) { return to_lower_ascii(file.attribute_shown(path, key)); };
  const std::string name = to_lower_ascii(variable_name(path)), units = attribute("units");
  const std::string standard = attribute("standard_name");
  const bool degrees = units.starts_with("degree");
  if (is_any_of(standard, {"latitude", "longitude", "grid_latitude", "grid_longitude"})) return standard;
  if (is_any_of(name, {"lat", "lats", "latitude", "latitudes"}) ||
      (degrees && (units.ends_with("north") || units.ends_with('n'))))
    return "latitude";
  if (is_any_of(name, {"lon", "lons", "longitude", "longitudes"}) ||
      (degrees && (units.ends_with("east") || units.ends_with("_e") || units == "degreese")))
    return "longitude";
  if (name == "time" || units.find(" since ") != std::string::npos) return "time";
  if (attribute("axis") == "z" || !attribute("positive").empty() ||
      is_any_of(name, {"lev", "level", "plev"}) ||
      is_any_of(units, {"pa", "hpa", "mbar", "millibar", "millibars"}))
    return "level";
  return name;
}

double days_since_1970(int year, int month, int day) {
  const std::chrono::sys_days date = std::chrono::year(year) / month / day;
  return static_cast<double>(date.time_since_epoch().count());
}

/// The Gregorian time with the same date as a time in a calendar without leap years.
double from_noleap(const CalendarTime& epoch, double elapsed_s) {
  constexpr double kMarch = 59;  // days before it
  const double days = days_since_1970(1970, epoch.month, epoch.day) + elapsed_s / kDay_s;
  const double years = std::clamp(std::floor(days / 365), -9999.0, 9999.0), rest = days - 365 * years;
  const int year = epoch.year + static_cast<int>(years);
  return kDay_s *
         (rest + (rest < kMarch ? days_since_1970(year, 1, 1) : days_since_1970(year, 3, 1) - kMarch));
}

/// Times that cannot be converted to dates match only times of the same units and calendar.
void convert_times(Coordinate& time, const std::string& text, const std::string& calendar) {
  constexpr int kGregorianReform = 1582;
  const auto units = parse_time_units(text);
  time.units = text;
  if (!units || units->step_s > kDay_s) return;
  const CalendarTime& start = units->epoch;
  if (start.year < 0 || !(std::chrono::year(start.year) / start.month / start.day).ok()) return;
  const bool noleap = is_any_of(calendar, {"noleap", "365_day"});
  const bool standard = is_any_of(calendar, {"", "standard", "gregorian"});
  const bool dated =
      noleap || calendar == "proleptic_gregorian" || (standard && start.year > kGregorianReform);
  const double epoch = days_since_1970(start.year, start.month, start.day);
  for (double& value : time.values) {
    const double elapsed_s = value * units->step_s + start.time_of_day_s;
    value = noleap ? from_noleap(start, elapsed_s) : elapsed_s + (dated ? epoch * kDay_s : 0);
  }
  time.units = "seconds since 1970-1-1";
  if (dated) return;
  time.units = "seconds since " + std::to_string(start.year) + "-" + std::to_string(start.month) + "-" +
               std::to_string(start.day) + (standard ? "" : ", " + calendar);
}

/// The values of a coordinate variable, or of one of its rows.
std::vector<double> coordinate_values(const Hdf5File& file, const std::string& path,
                                      std::optional<std::int64_t> row) {
  const Hdf5Array array = file.dataset(path);
  const Shape& shape = array.storage().shape;
  std::vector<double> values(static_cast<std::size_t>(shape.count() / (row ? shape[0] : 1)));
  array.read_rows(row.value_or(0), row || shape.rank() == 0 ? 1 : shape[0], flat(std::span(values)));
  const auto scale = file.numbers(path, "scale_factor"), offset = file.numbers(path, "add_offset");
  const std::string units = to_lower_ascii(file.attribute_shown(path, "units"));
  const double factor = units == "pa"                                    ? 0.01
                        : is_any_of(units, {"rad", "radian", "radians"}) ? 180 / std::numbers::pi
                                                                         : 1;
  for (double& value : values) {
    value = (value * (scale ? scale->values[0] : 1) + (offset ? offset->values[0] : 0)) * factor;
    if (!(std::abs(value) < kNoPosition)) value = kNoPosition;
  }
  return values;
}

bool has_coordinate_values(const Hdf5File& file, const std::string& path) {
  if (path.empty() || !file.has_dataset(path)) return false;
  if (file.attribute_shown(path, "NAME").starts_with("This is a netCDF dimension but not")) return false;
  const Hdf5Storage storage = file.dataset(path).storage();
  return storage.stored_bytes > 0 || storage.layout == Hdf5Layout::other;
}

class GridReader {
 public:
  GridReader(const StoredTensor& tensor, int sample_axes)
      : file_(*tensor.file), path_(tensor.path), scales_(file_.scales(path_)) {
    const auto extents = file_.dataset(path_).storage().shape.extents();
    grid_.shape = Shape(std::vector(extents.begin() + sample_axes, extents.end()));
    scales_.resize(extents.size());
    if (sample_axes > 0) row_scale_ = scales_.front();
    scales_.erase(scales_.begin(), scales_.begin() + sample_axes);
  }

  Grid read() {
    for (std::size_t axis = 0; axis < scales_.size(); ++axis) {
      grid_.dimensions.push_back(variable_name(scales_[axis]));
      add(read_coordinate(file_, scales_[axis]), {axis});
    }
    std::istringstream listed(file_.attribute_shown(path_, "coordinates"));
    for (std::string name; listed >> name;) add_auxiliary(name);
    for (const char* name : {"lat", "latitude", "lats", "lon", "longitude", "lons"})
      if (scales_.size() > 1) add_auxiliary(name);
    if (!row_scale_.empty() && coordinate_role(file_, row_scale_) == "latitude")
      grid_.fixed_latitudes = false;
    return std::move(grid_);
  }

 private:
  void add(std::optional<Coordinate> coordinate, const std::vector<std::size_t>& axes) {
    std::int64_t count = 1;
    for (const std::size_t axis : axes) count *= grid_.shape.extents()[axis];
    if (!coordinate || std::ssize(coordinate->values) != count) return;
    coordinate->axes = axes;
    grid_.coordinates.push_back(std::move(*coordinate));
  }

  /// Only positions count: ensemble members and forecast dates differ between the files of one set.
  void add_auxiliary(const std::string& name) {
    std::string path = path_.substr(0, path_.rfind('/') + 1) + name;
    if (!file_.has_dataset(path)) path = "/" + name;
    if (!file_.has_dataset(path)) return;
    const std::string role = coordinate_role(file_, path);
    if (!is_any_of(role, {"latitude", "longitude", "level"}) || grid_.find(role) != nullptr) return;
    const Hdf5Storage storage = file_.dataset(path).storage();
    const Shape& shape = storage.shape;
    if (!storage.dtype || shape.count() == 0) return;
    if (shape.rank() == 0) return add(role == "level" ? read_coordinate(file_, path) : std::nullopt, {});
    const auto scales = file_.scales(path);
    if (scales.empty()) return add_by_shape(path, role, shape);
    const bool per_sample = scales.front() == row_scale_;
    std::vector<std::size_t> axes;
    for (const std::string& scale : std::span(scales).subspan(per_sample ? 1 : 0)) {
      const auto axis = static_cast<std::size_t>(std::ranges::find(scales_, scale) - scales_.begin());
      if (axis == scales_.size() || std::ranges::count(axes, axis) > 0) return;
      axes.push_back(axis);
    }
    if (!per_sample) return add(read_coordinate(file_, path), axes);
    // WRF repeats its grid for every time; patches have positions of their own.
    const auto first = coordinate_values(file_, path, 0);
    const bool repeated = !axes.empty() && first == coordinate_values(file_, path, shape[0] - 1) &&
                          first == coordinate_values(file_, path, shape[0] / 2);
    if (repeated) add(Coordinate{name, role, {}, {}, first}, axes);
    if (!repeated && role == "latitude") grid_.fixed_latitudes = false;
  }

  /// Without dimension scales, latitudes number the rows of a plane and longitudes its columns.
  void add_by_shape(const std::string& path, const std::string& role, const Shape& shape) {
    const auto& extents = grid_.shape.extents();
    if (extents.size() < 2 || role == "level" || !scales_.back().empty()) return;
    const std::size_t rows = extents.size() - 2, columns = rows + 1;
    if (shape == Shape{extents[rows], extents[columns]})
      return add(read_coordinate(file_, path), {rows, columns});
    std::size_t axis = role == "latitude" ? rows : columns;
    if (shape != Shape{extents[axis]}) axis = rows + columns - axis;
    if (shape != Shape{extents[axis]} || grid_.along(axis) != nullptr) return;
    const auto coordinate = read_coordinate(file_, path);
    if (coordinate && (std::ranges::is_sorted(coordinate->values) ||
                       std::ranges::is_sorted(coordinate->values, std::greater())))
      add(coordinate, {axis});
  }

  const Hdf5File& file_;
  std::string path_, row_scale_;
  std::vector<std::string> scales_;  ///< per axis of a sample
  Grid grid_;
};

}  // namespace

std::optional<Coordinate> read_coordinate(const Hdf5File& file, const std::string& path) {
  if (!has_coordinate_values(file, path)) return {};
  const Hdf5Array array = file.dataset(path);
  const Hdf5Storage& storage = array.storage();
  Coordinate coordinate{variable_name(path), coordinate_role(file, path), {}, {}, {}};
  if (storage.type == "string" && storage.shape.rank() == 1) {
    coordinate.units = kTextUnits;
    for (const std::string& text : array.read_texts(0, storage.shape[0]))
      coordinate.values.push_back(
          static_cast<double>(::crc32_z(0, reinterpret_cast<const Bytef*>(text.data()), text.size())));
  } else if (storage.dtype) {
    coordinate.values = coordinate_values(file, path, {});
    if (coordinate.role == "time")
      convert_times(coordinate, to_lower_ascii(file.attribute_shown(path, "units")),
                    to_lower_ascii(file.attribute_shown(path, "calendar")));
  }
  if (coordinate.values.empty()) return {};
  return coordinate;
}

std::vector<double> read_coordinate_numbers(const Hdf5File& file, const std::string& path) {
  if (!has_coordinate_values(file, path) || !file.dataset(path).storage().dtype) return {};
  return coordinate_values(file, path, {});
}

void read_grid(StoredTensor& tensor, int sample_axes) {
  if (tensor.spec.shape.rank() == 0 || tensor.spec.shape.count() == 0 || tensor.matlab) return;
  const auto stored = tensor.file->attribute(tensor.path, kGridAttribute);
  const Grid grid = stored ? grid_from_text(*stored, tensor.where) : GridReader(tensor, sample_axes).read();
  const auto unnamed = [](const std::string& name) { return name.empty(); };
  if (grid.coordinates.empty() && std::ranges::all_of(grid.dimensions, unnamed)) return;
  tensor.spec.grid = std::make_shared<Grid>(grid.fitted(tensor.spec.shape));
}

}  // namespace lockstep::data
