// The grid of a tensor: the axis names of a sample and the coordinates of its elements, as given by the
// coordinate variables of NetCDF files (CF conventions).
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "core/shape.h"

namespace lockstep::data {

struct Coordinate {
  std::string name;  ///< as in the file: "lat"
  /// Identifies it across files: "latitude", "longitude", "grid_latitude", "level", "time", or else the name.
  std::string role;
  std::string units;              ///< time units; kTextUnits for hashed strings; otherwise empty
  std::vector<std::size_t> axes;  ///< grid axes, in the order of `values`; none for a scalar
  std::vector<double> values;     ///< angles in degrees, pressures in hPa, dates in seconds
};
inline constexpr std::string_view kTextUnits = "text";

struct Grid {
  Shape shape;
  std::vector<std::string> dimensions;  ///< a name per axis; empty if it has none
  std::vector<Coordinate> coordinates;
  bool fixed_latitudes = true;  ///< false if the samples have latitudes that `coordinates` does not give

  /// The first coordinate with this role, or along only this axis; null if there is none.
  [[nodiscard]] const Coordinate* find(std::string_view role) const;
  [[nodiscard]] const Coordinate* along(std::size_t axis) const;

  /// The grid for another shape with the same last axes. Axes of another extent lose name and coordinates.
  [[nodiscard]] Grid fitted(const Shape& other) const;
  /// Axis i of the result is axis order[i] of this grid.
  [[nodiscard]] Grid transposed(const std::vector<std::size_t>& order) const;
  /// Moves position from[i] of an axis to position i. The axis gets the length of `from`.
  void reorder(std::size_t axis, const std::vector<std::size_t>& from);
  /// The values of a coordinate in row-major order of `axes`, which include its own.
  [[nodiscard]] std::vector<double> broadcast(const Coordinate& coordinate,
                                              const std::vector<std::size_t>& axes) const;
};

/// The cosine of the latitude of each element, starting at the first axis that it depends on: the weights
/// repeat along earlier axes. Empty without latitudes. Throws Fault::data if they are not fixed or out of
/// range.
[[nodiscard]] std::vector<double> area_weights(const Grid& grid);

/// The attribute in which an imported dataset stores its grid.
inline constexpr const char* kGridAttribute = "lockstep_grid";
/// As JSON, without coordinates of more than a million values.
[[nodiscard]] std::string grid_to_text(const Grid& grid);
/// Throws Fault::data, naming `origin`, for anything but a consistent grid.
[[nodiscard]] Grid grid_from_text(const std::string& text, const std::string& origin);

}  // namespace lockstep::data
