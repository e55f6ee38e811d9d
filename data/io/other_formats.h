// Files that people bring in place of HDF5: each is answered with its name and the command that converts it.
#pragma once

#include <string>

#include "core/error.h"

namespace lockstep::data {

/// The error for the file or folder `path`, which is not HDF5: NetCDF-3, GRIB, Zarr, MATLAB, HDF4 or
/// unknown.
[[nodiscard]] Error not_hdf5(const std::string& path);

}  // namespace lockstep::data
