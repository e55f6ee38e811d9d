// Reads the coordinates of a dataset: dimension scales, the variables that its attribute `coordinates`
// lists, or plain datasets called lat and lon. Values are converted to common units.
#pragma once

#include <optional>
#include <string>
#include <vector>

#include "data/grid.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// The coordinate variable at `path`, without axes; none if it does not exist or has no values.
[[nodiscard]] std::optional<Coordinate> read_coordinate(const Hdf5File& file, const std::string& path);

/// Its unpacked numbers, without the conversion of times; empty if it has none.
[[nodiscard]] std::vector<double> read_coordinate_numbers(const Hdf5File& file, const std::string& path);

/// Sets tensor.spec.grid if the file describes its axes. Call it before the axes are reordered. The first
/// `sample_axes` axes of the dataset index samples.
void read_grid(StoredTensor& tensor, int sample_axes = 1);

}  // namespace lockstep::data
