// Finds the times along an axis of a dataset by units and attributes (CF conventions, sections 4.4, 5
// and 5.7). They may be its dimension scale, an auxiliary coordinate, dates as text or digits, or a
// forecast's reference time plus its lead time.
#pragma once

#include <optional>
#include <string>

#include "data/grid.h"
#include "data/hdf5/hdf5_file.h"

namespace lockstep::data {

/// One time per position of the axis, or none. Dates are preferred to durations, and those to plain numbers.
/// Times with equal units can be subtracted.
[[nodiscard]] std::optional<Coordinate> find_times(const Hdf5File& file, const std::string& dataset,
                                                   int axis);

/// For an axis that must be time although find_times() found nothing: the values of its dimension scale, if
/// they have no units, increase, and do not merely count the samples.
[[nodiscard]] std::optional<Coordinate> times_without_units(const Hdf5File& file, const std::string& scale);

/// Whether find_times() returned dates, whose values are in seconds.
[[nodiscard]] bool are_dates(const Coordinate& times);

/// Whether the attributes of a variable, or else its name, declare it as time.
[[nodiscard]] bool is_time_variable(const Hdf5File& file, const std::string& path);

}  // namespace lockstep::data
