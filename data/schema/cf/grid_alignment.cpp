#include "data/schema/cf/grid_alignment.h"

#include <algorithm>
#include <cmath>
#include <functional>
#include <limits>
#include <numeric>
#include <optional>
#include <tuple>
#include <utility>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "core/vector/cpu/dtypes.h"
#include "data/name_words.h"
#include "data/schema/cf/cf_grid.h"
#include "data/schema/cf/cf_time.h"
#include "data/schema/converted_rows.h"

namespace lockstep::data {
namespace {

/// Position i takes the element at position order[i].
using IndexOrder = std::vector<std::size_t>;

IndexOrder identity_order(std::size_t size) {
  IndexOrder order(size);
  std::iota(order.begin(), order.end(), 0);
  return order;
}

IndexOrder sorting_order(const std::vector<double>& values) {
  IndexOrder order = identity_order(values.size());
  std::ranges::sort(order, {}, [&](std::size_t i) { return std::pair(values[i], i); });
  return order;
}

bool is_longitude(const Coordinate& coordinate) { return coordinate.role.ends_with("longitude"); }

bool is_channel_axis(const Coordinate& coordinate) {
  return has_word(coordinate.name, {"channel", "channels", "variable", "variables", "var", "feature",
                                    "features", "band", "bands"});
}

bool is_time_axis(const Coordinate& coordinate) {
  return coordinate.role == "time" ||
         has_word(coordinate.name, {"time", "timedelta", "step", "lead", "leadtime", "lag"});
}

/// Files store the same positions as f32, as f64 or rounded: 1 % of the smallest spacing is no difference.
double position_tolerance(const Coordinate& coordinate) {
  constexpr double kWithoutSpacing = 1e-4;  // above the rounding of 360 degrees to f32
  if (coordinate.units == kTextUnits) return 0;
  if (coordinate.axes.size() > 1) return kWithoutSpacing;
  std::vector<double> sorted = coordinate.values;
  std::ranges::sort(sorted);
  double spacing = std::numeric_limits<double>::infinity();
  for (std::size_t i = 1; i < sorted.size(); ++i)
    if (sorted[i] > sorted[i - 1]) spacing = std::min(spacing, sorted[i] - sorted[i - 1]);
  if (std::isinf(spacing)) return kWithoutSpacing;
  const double rounding = coordinate.role == "time" ? 0 : 1e-7 * std::max(-sorted.front(), sorted.back());
  return std::clamp(rounding, spacing / 100, spacing / 4);
}

bool same_positions(const std::vector<double>& values, const Coordinate& reference) {
  if (values == reference.values) return true;
  const double tolerance = position_tolerance(reference);
  const bool periodic = is_longitude(reference);
  return std::ranges::equal(values, reference.values, [&](double a, double b) {
    return std::abs(periodic ? std::remainder(a - b, 360) : a - b) <= tolerance;
  });
}

/// The order that gives `own` the values of `reference`; none if they are different sets.
std::optional<IndexOrder> matching_order(const Coordinate& own, const Coordinate& reference) {
  const std::size_t size = own.values.size();
  if (size != reference.values.size() || own.units != reference.units) return {};
  if (same_positions(own.values, reference)) return identity_order(size);
  const double tolerance = position_tolerance(reference);
  const auto keys = [&](std::vector<double> values) {
    if (is_longitude(reference))
      for (double& value : values) value -= 360 * std::floor((value + tolerance) / 360);
    return values;
  };
  const IndexOrder from = sorting_order(keys(own.values)), to = sorting_order(keys(reference.values));
  IndexOrder order(size);
  std::vector<double> moved(size);
  for (std::size_t i = 0; i < size; ++i) {
    order[to[i]] = from[i];
    moved[to[i]] = own.values[from[i]];
  }
  if (!same_positions(moved, reference)) return {};
  return order;
}

/// The values without the jump of longitudes at 0 or 180 degrees.
std::vector<double> unwrapped_longitudes(const Coordinate& coordinate) {
  std::vector<double> values = coordinate.values;
  for (std::size_t i = 1; i < values.size() && is_longitude(coordinate); ++i)
    values[i] = values[i - 1] + std::remainder(values[i] - values[i - 1], 360);
  return values;
}

/// 1: increasing; -1: decreasing; 0: neither.
int direction_of(const Coordinate& coordinate) {
  if (coordinate.units == kTextUnits) return 0;
  const auto values = unwrapped_longitudes(coordinate);
  return (std::ranges::is_sorted(values) ? 1 : 0) - (std::ranges::is_sorted(values, std::greater()) ? 1 : 0);
}

/// For axes of different lengths: whether one range contains the other, up to a cell of the coarser one.
bool covers_same_region(const Coordinate& own, const Coordinate& reference) {
  if (direction_of(own) * direction_of(reference) <= 0) return false;
  const auto a = unwrapped_longitudes(own), b = unwrapped_longitudes(reference);
  const double width_a = std::abs(a.back() - a.front()), width_b = std::abs(b.back() - b.front());
  const double cell =
      std::max(width_a / static_cast<double>(a.size() - 1), width_b / static_cast<double>(b.size() - 1));
  double shift = (a.front() + a.back() - b.front() - b.back()) / 2;
  if (is_longitude(reference)) shift = std::remainder(shift, 360);
  return std::abs(shift) <= std::abs(width_a - width_b) / 2 + cell;
}

std::string coordinate_text(const Coordinate& coordinate, const std::string& where) {
  const auto& values = coordinate.values;
  if (coordinate.units == kTextUnits)
    return fmt::format("'{}' of {} ({} names)", coordinate.name, where, values.size());
  return fmt::format("'{}' of {} ({} values, {:.10g} to {:.10g}{}{})", coordinate.name, where, values.size(),
                     values.front(), values.back(), coordinate.units.empty() ? "" : " ", coordinate.units);
}

std::string difference_text(const Coordinate& own, const std::string& where, const Coordinate& reference,
                            const std::string& origin) {
  return fmt::format("the coordinate {} differs from {}", coordinate_text(own, where),
                     coordinate_text(reference, origin));
}

/// Element (i, j, ...) of the sample is stored at offsets[0][i] + offsets[1][j] + ... With `whole_lines`, the
/// last axis is read as stored. Returns the end of what it has written.
template <class T>
T* gather_elements(std::span<const IndexOrder> offsets, bool whole_lines, const T* from, T* into) {
  if (offsets.size() > 1) {
    for (const std::size_t offset : offsets[0])
      into = gather_elements(offsets.subspan(1), whole_lines, from + offset, into);
    return into;
  }
  if (whole_lines) return std::copy_n(from, offsets[0].size(), into);
  for (const std::size_t offset : offsets[0]) *into++ = from[offset];
  return into;
}

void read_gathered(StoredTensor& tensor, const std::vector<IndexOrder>& offsets) {
  const bool whole_lines = offsets.back() == identity_order(offsets.back().size());
  convert_samples(tensor, [offsets, whole_lines, dtype = tensor.spec.dtype, bytes = tensor.spec.bytes()](
                              const std::byte* stored, std::int64_t, std::size_t samples, std::byte* into) {
    vector::with_dtype(dtype, [&]<class T>(T*) {
      for (std::size_t at = 0; at < samples * bytes; at += bytes)
        gather_elements(offsets, whole_lines, reinterpret_cast<const T*>(stored + at),
                        reinterpret_cast<T*>(into + at));
    });
  });
}

void read_permuted(StoredTensor& tensor, const IndexOrder& order) {
  tensor.reader = rows_from([stored = std::move(tensor.reader), order, bytes = tensor.spec.bytes()](
                                std::int64_t first, std::int64_t count, std::byte* into) {
    for (std::int64_t row = first; row < first + count; ++row, into += bytes)
      stored->read(static_cast<std::int64_t>(order[static_cast<std::size_t>(row)]), 1, into);
  });
}

/// Plans the alignment of one grid. The partner of an axis is the axis of the reference with its meaning.
class GridAlignment {
 public:
  GridAlignment(const Grid& stored, const Grid& reference, GridRelation relation)
      : stored_(stored), reference_(reference), relation_(relation) {
    transpose();
    for (std::size_t axis = 0; axis < axes_.size(); ++axis) order_positions(axis);
  }

  /// What differs after the alignment.
  [[nodiscard]] GridMismatch mismatch(const std::string& where, const std::string& origin) const {
    GridMismatch found;
    for (const Coordinate& own : grid_.coordinates) {
      const bool paired = own.axes.size() == 1 && grid_.along(own.axes[0]) == &own && partners_[own.axes[0]];
      const Coordinate* other = paired ? reference_.along(*partners_[own.axes[0]]) : nullptr;
      if (other == nullptr) other = reference_.find(own.role);
      if (other == nullptr || agree(own, *other)) continue;
      if (must_agree(own)) return {difference_text(own, where, *other, origin), true};
      if (found.text.empty()) found.text = difference_text(own, where, *other, origin);
    }
    return found;
  }

  void apply(StoredTensor& tensor) const {
    if (changed_.empty()) return;
    std::vector<IndexOrder> offsets = positions_;
    for (std::size_t axis = 0; axis < axes_.size(); ++axis)
      for (std::size_t inner = axes_[axis] + 1; inner < axes_.size(); ++inner)
        for (std::size_t& offset : offsets[axis])
          offset *= static_cast<std::size_t>(stored_.shape.extents()[inner]);
    read_gathered(tensor, offsets);
    tensor.spec.shape = grid_.shape;
    tensor.spec.grid = std::make_shared<Grid>(grid_);
  }

  /// Names of the axes that are moved or reordered.
  [[nodiscard]] const std::vector<std::string>& changed() const { return changed_; }

 private:
  [[nodiscard]] bool must_agree(const Coordinate& own) const {
    if (relation_ == GridRelation::same_variable) return own.role == "level" || is_channel_axis(own);
    return !is_channel_axis(own) && !is_time_axis(own);
  }

  [[nodiscard]] bool is_free(std::size_t partner) const {
    return std::ranges::find(partners_, std::optional(partner)) == partners_.end();
  }

  [[nodiscard]] std::optional<std::size_t> find_partner(std::size_t axis) const {
    const std::string& name = stored_.dimensions[axis];
    const Coordinate* own = stored_.along(axis);
    std::optional<std::size_t> by_name;
    for (std::size_t partner = 0; partner < reference_.dimensions.size(); ++partner) {
      if (!is_free(partner)) continue;
      const Coordinate* other = reference_.along(partner);
      if (own != nullptr && other != nullptr && own->role == other->role) return partner;
      if (!by_name && !name.empty() && name == reference_.dimensions[partner]) by_name = partner;
    }
    return by_name;
  }

  /// Axes with a partner are sorted like their partners. The others stay, and pair by position from the end.
  void transpose() {
    const std::size_t rank = stored_.dimensions.size(), reference_rank = reference_.dimensions.size();
    std::vector<std::pair<std::size_t, std::size_t>> pairs;  // partner, stored axis
    for (std::size_t axis = 0; axis < rank; ++axis) {
      partners_.push_back(find_partner(axis));
      if (partners_.back()) pairs.emplace_back(*partners_.back(), axis);
    }
    std::ranges::sort(pairs);
    axes_ = identity_order(rank);
    for (std::size_t axis = 0, next = 0; axis < rank; ++axis)
      if (partners_[axis]) std::tie(partners_[axis], axes_[axis]) = pairs[next++];
    grid_ = stored_.transposed(axes_);
    // Of two variables only the planes correspond; their channels and features are unrelated.
    const std::size_t common = std::min(rank, reference_rank);
    const std::size_t positional = relation_ == GridRelation::same_variable ? common : common < 2 ? 0 : 2;
    for (std::size_t i = 1; i <= positional; ++i)
      if (!partners_[rank - i] && is_free(reference_rank - i)) partners_[rank - i] = reference_rank - i;
  }

  /// Spatial axes with other values at least run in the direction of their partner.
  void order_positions(std::size_t axis) {
    IndexOrder order = identity_order(static_cast<std::size_t>(grid_.shape.extents()[axis]));
    const Coordinate* own = grid_.along(axis);
    const Coordinate* other = partners_[axis] ? reference_.along(*partners_[axis]) : nullptr;
    if (own != nullptr && other != nullptr) {
      if (auto matched = matching_order(*own, *other)) {
        order = std::move(*matched);
      } else if (own->role == other->role && !is_channel_axis(*own) && !is_time_axis(*own) &&
                 direction_of(*own) * direction_of(*other) < 0) {
        std::ranges::reverse(order);
      }
    }
    if (axes_[axis] != axis || !std::ranges::is_sorted(order)) {
      changed_.push_back(own != nullptr ? own->name : grid_.dimensions[axis]);
      grid_.reorder(axis, order);
    }
    positions_.push_back(std::move(order));
  }

  [[nodiscard]] bool agree(const Coordinate& own, const Coordinate& other) const {
    const bool horizontal =
        own.role.ends_with("latitude") || is_longitude(own) || own.role == "x" || own.role == "y";
    const bool single = own.values.size() == 1 || other.values.size() == 1;
    if (relation_ == GridRelation::same_variable && own.role == "time" && other.role == "time") return true;
    if (relation_ == GridRelation::same_samples && single && !horizontal) return true;
    if (own.values.size() != other.values.size()) {
      if (relation_ == GridRelation::same_variable) return false;
      return !horizontal || single || own.axes.size() != 1 || other.axes.size() != 1 ||
             covers_same_region(own, other);
    }
    IndexOrder axes = own.axes;  // in the order in which `other` stores them
    std::ranges::sort(axes, {}, [&](std::size_t axis) {
      return std::ranges::find(other.axes, partners_[axis].value_or(axis)) - other.axes.begin();
    });
    return own.units == other.units && same_positions(grid_.broadcast(own, axes), other);
  }

  const Grid& stored_;
  const Grid& reference_;
  GridRelation relation_;
  Grid grid_;                                         ///< after the alignment
  IndexOrder axes_;                                   ///< the stored axis of each axis of grid_
  std::vector<std::optional<std::size_t>> partners_;  ///< per axis of grid_
  std::vector<IndexOrder> positions_;                 ///< per axis of grid_
  std::vector<std::string> changed_;
};

}  // namespace

GridMismatch align_grid(StoredTensor& tensor, const TensorSpec& reference, const std::string& origin,
                        GridRelation relation) {
  if (!tensor.spec.grid || !reference.grid) return {};
  const Grid stored = tensor.spec.grid->fitted(tensor.spec.shape);
  const GridAlignment alignment(stored, *reference.grid, relation);
  alignment.apply(tensor);
  if (!alignment.changed().empty())
    tensor.notes.push_back(fmt::format("'{}' is reordered along '{}' to match the coordinates of {}",
                                       tensor.spec.name, fmt::join(alignment.changed(), "', '"), origin));
  return alignment.mismatch(tensor.where, origin);
}

void align_rows(std::span<StoredTensor> tensors, const StoredTensor& reference) {
  const StoredTensor& first = tensors.front();
  auto own = read_coordinate(*first.file, first.coordinate);
  auto other = read_coordinate(*reference.file, reference.coordinate);
  const bool auxiliary = !own || !other;
  if (auxiliary) {
    own = find_times(*first.file, first.path, 0);
    other = find_times(*reference.file, reference.path, 0);
    if (!own || !other || !are_dates(*own) || own->units != other->units) return;
  }
  const auto order = matching_order(*own, *other);
  const bool differ = !order || (!std::ranges::is_sorted(*order) && std::ssize(*order) != first.rows);
  if (differ && auxiliary) {  // prepared pairs may have the target at a later time
    if (first.rows == reference.rows)
      tensors.front().notes.push_back(
          fmt::format("the times in '{}' differ between {} and {}, whose samples are paired by position",
                      own->name, first.where, reference.where));
    return;
  }
  if (differ)
    throw Error(Fault::data, difference_text(*own, first.where, *other, reference.where),
                "list the files that hold different variables of the same samples next to each other, and "
                "select the same values of this coordinate in each");
  if (std::ranges::is_sorted(*order)) return;
  for (StoredTensor& tensor : tensors) {
    read_permuted(tensor, *order);
    tensor.notes.push_back(fmt::format("'{}' is reordered along '{}' to match the coordinates of '{}'",
                                       tensor.spec.name, own->name, reference.spec.name));
  }
}

bool same_latitudes(const Grid& one, const Grid& other) {
  const auto same = [&](const char* role) {
    const Coordinate *a = one.find(role), *b = other.find(role);
    return a == nullptr || b == nullptr ? a == b : same_positions(a->values, *b);
  };
  return same("latitude") && same("grid_latitude");
}

}  // namespace lockstep::data
