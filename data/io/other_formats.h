// Recognises formats that are often mistaken for HDF5 and suggests a conversion command.
#pragma once

#include <string>

#include "core/error.h"

namespace lockstep::data {

/// The error for a file or directory that is not HDF5: NetCDF-3, GRIB, Zarr, MATLAB, HDF4 or unknown.
[[nodiscard]] Error not_hdf5(const std::string& path);

}  // namespace lockstep::data
