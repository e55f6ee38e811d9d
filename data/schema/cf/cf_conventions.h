// The CF conventions (cfconventions.org) for climate and forecast data, read from NetCDF attributes: packed
// data (value = stored * scale_factor + add_offset), missing values, units, coordinate variables.
#pragma once

#include <string>
#include <vector>

#include "data/hdf5/hdf5_file.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// Applies the attributes of the HDF5 dataset `path` to its tensor: unpacks values to f32 in physical units,
/// marks missing values (data/elements.h) and records the units. Data over [latitude, longitude]
/// becomes a single-channel field. Throws Fault::data naming an invalid attribute.
void apply_cf_conventions(const Hdf5File& file, const std::string& path, StoredTensor& tensor);

/// Whether the NetCDF library wrote the file.
[[nodiscard]] bool is_netcdf(const Hdf5File& file);

/// The HDF5 datasets of a group, excluding coordinates, their bounds and grid mappings.
[[nodiscard]] std::vector<std::string> sample_datasets(const Hdf5File& file, const std::string& group);

/// A warning that rows are not samples if the first dimension scale is latitude or longitude and a later one
/// is time; otherwise empty.
[[nodiscard]] std::string time_note(const Hdf5File& file, const std::vector<std::string>& scales,
                                    const std::string& tensor);

/// Whether elements of the dataset `path` with this stored value are read as missing.
[[nodiscard]] bool marks_missing(const Hdf5File& file, const std::string& path, double value);

/// Merges the conventions of another file into the tensor specs of a dataset. Packing and missing-value
/// markers may differ between files. Throws Fault::data if the units differ.
void join_conventions(std::vector<TensorSpec>& set, const std::vector<StoredTensor>& more,
                      const std::string& path);

}  // namespace lockstep::data
