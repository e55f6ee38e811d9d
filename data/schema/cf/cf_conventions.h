// The CF conventions (cfconventions.org) for climate and forecast files, as NetCDF states them in attributes:
// packed numbers (value = stored * scale_factor + add_offset), missing values, units, coordinate variables.
#pragma once

#include <string>
#include <vector>

#include "data/hdf5/hdf5_file.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// Makes the tensor that the dataset `path` holds what its attributes mean: packed numbers become f32 in
/// physical units, missing ones are marked (data/schema/missing.h), units are kept; numbers over [latitude,
/// longitude] are a field of one channel. Throws Fault::data naming an attribute that cannot be followed.
void follow_conventions(const Hdf5File& file, const std::string& path, StoredTensor& tensor);

/// The NetCDF library wrote the file.
[[nodiscard]] bool is_netcdf(const Hdf5File& file);

/// The datasets of a group without those that only describe others: coordinates, their bounds, grid mappings.
[[nodiscard]] std::vector<std::string> sample_datasets(const Hdf5File& file, const std::string& group);

/// A sentence when the first of these dimension scales numbers latitudes or longitudes and a later one times:
/// then rows are no samples. Else empty.
[[nodiscard]] std::string time_note(const Hdf5File& file, const std::vector<std::string>& scales,
                                    const std::string& tensor);

/// Whether elements of the dataset `path` with this stored value are read as missing.
[[nodiscard]] bool marks_missing(const Hdf5File& file, const std::string& path, double value);

/// Files of one set may pack their numbers and mark missing ones each in its own way: the set's tensors learn
/// what another file says. Throws Fault::data when it states other units.
void join_conventions(std::vector<TensorSpec>& set, const std::vector<StoredTensor>& more,
                      const std::string& path);

}  // namespace lockstep::data
