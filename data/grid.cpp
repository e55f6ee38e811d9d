#include "data/grid.h"

#include <algorithm>
#include <cmath>
#include <numbers>
#include <numeric>
#include <set>
#include <utility>

#include "core/error.h"
#include "core/json_text.h"

namespace lockstep::data {
namespace {

/// Latitudes and longitudes of this size stay within the limits of JSON texts.
constexpr std::size_t kMaxStoredValues = 1 << 20;

/// The distance in `values` between neighbours along an axis; 0 if the coordinate does not depend on it.
std::size_t coordinate_stride(const Coordinate& coordinate, const Shape& shape, std::size_t axis) {
  std::size_t stride = 1;
  for (std::size_t i = coordinate.axes.size(); i-- > 0;) {
    if (coordinate.axes[i] == axis) return stride;
    stride *= static_cast<std::size_t>(shape.extents()[coordinate.axes[i]]);
  }
  return 0;
}

bool is_consistent(const Grid& grid) {
  const auto& extents = grid.shape.extents();
  const auto fits = [&](const Coordinate& each) {
    double count = 1;
    for (const std::size_t axis : each.axes)
      count *= axis < extents.size() ? static_cast<double>(extents[axis]) : 0;
    return count > 0 && count == static_cast<double>(each.values.size()) &&
           std::set(each.axes.begin(), each.axes.end()).size() == each.axes.size();
  };
  return grid.dimensions.size() == extents.size() && std::ranges::all_of(grid.coordinates, fits) &&
         std::ranges::all_of(extents, [](std::int64_t extent) { return extent > 0; });
}

}  // namespace

const Coordinate* Grid::find(std::string_view role) const {
  const auto found = std::ranges::find(coordinates, role, &Coordinate::role);
  return found == coordinates.end() ? nullptr : &*found;
}

const Coordinate* Grid::along(std::size_t axis) const {
  const auto found = std::ranges::find(coordinates, std::vector{axis}, &Coordinate::axes);
  return found == coordinates.end() ? nullptr : &*found;
}

Grid Grid::fitted(const Shape& other) const {
  const std::size_t rank = other.extents().size();
  const auto moved = [&](std::size_t axis) { return axis + rank - dimensions.size(); };
  const auto kept = [&](std::size_t axis) {
    return axis + rank >= dimensions.size() && other.extents()[moved(axis)] == shape.extents()[axis];
  };
  Grid grid{other, std::vector<std::string>(rank), {}, fixed_latitudes};
  for (std::size_t axis = 0; axis < dimensions.size(); ++axis)
    if (kept(axis)) grid.dimensions[moved(axis)] = dimensions[axis];
  for (const Coordinate& each : coordinates) {
    if (!std::ranges::all_of(each.axes, kept)) continue;
    for (std::size_t& axis : grid.coordinates.emplace_back(each).axes) axis = moved(axis);
  }
  return grid;
}

Grid Grid::transposed(const std::vector<std::size_t>& order) const {
  Grid grid = *this;
  std::vector<std::int64_t> extents;
  for (std::size_t axis = 0; axis < order.size(); ++axis) {
    extents.push_back(shape.extents()[order[axis]]);
    grid.dimensions[axis] = dimensions[order[axis]];
  }
  grid.shape = Shape(extents);
  for (Coordinate& each : grid.coordinates)
    for (std::size_t& axis : each.axes)
      axis = static_cast<std::size_t>(std::ranges::find(order, axis) - order.begin());
  return grid;
}

void Grid::reorder(std::size_t axis, const std::vector<std::size_t>& from) {
  for (Coordinate& each : coordinates) {
    const std::size_t stride = coordinate_stride(each, shape, axis);
    if (stride == 0) continue;
    const std::vector<double> before = each.values;
    const auto length = static_cast<std::size_t>(shape.extents()[axis]);
    each.values.resize(before.size() / length * from.size());
    for (std::size_t i = 0; i < each.values.size(); ++i) {
      const std::size_t outer = i / stride / from.size(), position = i / stride % from.size();
      each.values[i] = before[(outer * length + from[position]) * stride + i % stride];
    }
  }
  std::vector<std::int64_t> extents = shape.extents();
  extents[axis] = std::ssize(from);
  shape = Shape(extents);
}

std::vector<double> Grid::broadcast(const Coordinate& coordinate,
                                    const std::vector<std::size_t>& axes) const {
  std::vector<std::size_t> offsets{0};
  for (const std::size_t axis : axes) {
    const std::size_t stride = coordinate_stride(coordinate, shape, axis);
    for (const std::size_t outer : std::exchange(offsets, {}))
      for (std::size_t i = 0; std::cmp_less(i, shape.extents()[axis]); ++i)
        offsets.push_back(outer + i * stride);
  }
  std::vector<double> values(offsets.size());
  std::ranges::transform(offsets, values.begin(), [&](std::size_t at) { return coordinate.values[at]; });
  return values;
}

std::vector<double> area_weights(const Grid& grid) {
  constexpr double kPole = 90.001;  // with room for rounding
  if (!grid.fixed_latitudes)
    throw Error(Fault::data, "area weights need the same known latitudes for all evaluated samples",
                "evaluate the original files of each grid separately, or set metric.rmse.by_area to false");
  // The cells of a rotated grid shrink towards its own poles.
  const Coordinate* latitude = grid.find("grid_latitude");
  if (latitude == nullptr) latitude = grid.find("latitude");
  if (latitude == nullptr) return {};
  const auto is_angle = [](double degrees) { return std::abs(degrees) <= kPole; };
  if (latitude->axes.size() < 2 && !std::ranges::all_of(latitude->values, is_angle))
    throw Error(Fault::data, "the coordinate '" + latitude->name + "' has values outside -90 to 90 degrees",
                "correct the latitudes, or set metric.rmse.by_area to false");
  if (latitude->axes.empty()) return {1};
  const std::size_t first = std::ranges::min(latitude->axes);
  std::vector<std::size_t> axes(grid.dimensions.size() - first);
  std::iota(axes.begin(), axes.end(), first);
  std::vector<double> weights = grid.broadcast(*latitude, axes);
  // Curvilinear grids have fill values in cells that are not used.
  for (double& each : weights)
    each = is_angle(each) ? std::max(0.0, std::cos(each * std::numbers::pi / 180)) : 0;
  return weights;
}

NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE(Coordinate, name, role, units, axes, values)

std::string grid_to_text(const Grid& grid) {
  nlohmann::json stored{{"shape", grid.shape.extents()},
                        {"dimensions", grid.dimensions},
                        {"coordinates", nlohmann::json::array()},
                        {"fixed_latitudes", grid.fixed_latitudes}};
  for (const Coordinate& each : grid.coordinates) {
    if (each.values.size() <= kMaxStoredValues) {
      stored["coordinates"].push_back(each);
    } else if (each.role == "latitude") {
      stored["fixed_latitudes"] = false;
    }
  }
  return stored.dump(-1, ' ', false, nlohmann::json::error_handler_t::replace);
}

Grid grid_from_text(const std::string& text, const std::string& origin) {
  try {
    const nlohmann::json stored = parse_json(text);
    Grid grid;
    grid.shape = Shape(stored.at("shape").get<std::vector<std::int64_t>>());
    stored.at("dimensions").get_to(grid.dimensions);
    stored.at("fixed_latitudes").get_to(grid.fixed_latitudes);
    stored.at("coordinates").get_to(grid.coordinates);
    if (is_consistent(grid)) return grid;
  } catch (const nlohmann::json::exception&) {  // reported below
  }
  throw Error(Fault::data, "the stored coordinates of " + origin + " are corrupt", "import the data again");
}

}  // namespace lockstep::data
