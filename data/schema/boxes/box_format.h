// How a file writes a bounding box as five numbers, and what can be wrong with them.
#pragma once

#include <array>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "data/boxes.h"

namespace lockstep::data {

using StoredBox = std::span<const double, kBoxColumns>;

/// What valid boxes lie within.
struct BoxLimits {
  PlaneSize image;
  std::int64_t classes = 0;  ///< 0: not known yet
};

enum class BoxFlaw : std::uint8_t { none, not_finite, partly_padded, inverted, outside, bad_class, no_area };

struct DecodedBox {
  LabelledBox box;
  BoxFlaw flaw = BoxFlaw::none;
};

/// Whether a row is padding: -1 in every column.
[[nodiscard]] bool is_unused_row(StoredBox row);

class BoxFormat {
 public:
  /// From data.box_columns, data.box_coordinates and data.first_label. Throws Fault::config if the columns do
  /// not describe a box.
  explicit BoxFormat(const Options& settings);

  /// `row` must not be padding.
  [[nodiscard]] DecodedBox decode(StoredBox row, const BoxLimits& limits) const;
  /// Completes "the box ...": "has a minimum greater than its maximum".
  [[nodiscard]] std::string flaw_text(BoxFlaw flaw, const BoxLimits& limits) const;
  [[nodiscard]] bool is_relative() const noexcept { return coordinates_ == "relative"; }
  [[nodiscard]] std::size_t class_column() const noexcept { return static_cast<std::size_t>(class_); }
  /// The names of the other four columns.
  [[nodiscard]] std::vector<std::string> coordinate_columns() const;
  /// Other common formats, the most similar first.
  [[nodiscard]] std::vector<BoxFormat> alternatives() const;
  /// The settings that turn `other` into this format: "data.first_label to 1".
  [[nodiscard]] std::string changes_from(const BoxFormat& other) const;

 private:
  /// The columns that give the extent along one axis; -1 for those that the format lacks.
  struct Axis {
    int low = -1, high = -1, centre = -1, size = -1;
  };
  BoxFormat(std::vector<std::string> columns, std::string coordinates, std::int64_t first_label);
  [[nodiscard]] bool is_complete() const;
  [[nodiscard]] std::array<double, 2> extent(StoredBox row, const Axis& axis, std::int64_t pixels) const;

  std::vector<std::string> columns_;
  std::string coordinates_;
  std::int64_t first_label_;
  Axis y_, x_;
  int class_ = -1;
};

}  // namespace lockstep::data
