#include "data/io/other_formats.h"

#include <filesystem>
#include <string_view>

#include <spdlog/fmt/fmt.h>

#include "core/system/input_file.h"

namespace lockstep::data {
namespace {

using namespace std::string_view_literals;

struct Format {
  std::string_view begins;  ///< the first bytes of such files
  const char* name;
  const char* hint;  ///< {0} is the file, {1} what to call the new one
};

constexpr Format kFormats[] = {
    {"CDF\x01"sv, "a NetCDF-3 file (classic)", "convert it to NetCDF-4: nccopy -k nc4 {0} {1}.nc"},
    {"CDF\x02"sv, "a NetCDF-3 file (64-bit offset)", "convert it to NetCDF-4: nccopy -k nc4 {0} {1}.nc"},
    {"CDF\x05"sv, "a NetCDF-3 file (CDF-5)", "convert it to NetCDF-4: nccopy -k nc4 {0} {1}.nc"},
    {"GRIB"sv, "a GRIB file", "convert it to NetCDF-4: cdo -f nc4 copy {0} {1}.nc"},
    {"\x0e\x03\x13\x01"sv, "an HDF4 file", "convert it to HDF5: h4toh5 {0} {1}.h5"},
    {"MATLAB 5.0"sv, "a MATLAB file older than version 7.3",
     "save it again in MATLAB: load('{0}'); save('{1}.mat', '-v7.3')"},
    {"\x1f\x8b"sv, "a gzip-compressed file", "decompress it: gunzip {0}"},
    {"PK\x03\x04"sv, "a ZIP archive", "extract it: unzip {0}"},
};

bool is_zarr(const std::filesystem::path& path) {
  for (const char* part : {".zgroup", ".zarray", ".zmetadata", "zarr.json"}) {
    std::error_code unknown;
    if (std::filesystem::exists(path / part, unknown)) return true;
  }
  return false;
}

}  // namespace

Error not_hdf5(const std::string& path) {
  std::error_code unknown;
  if (std::filesystem::is_directory(path, unknown)) {
    if (!is_zarr(path)) {
      return {Fault::data, fmt::format("'{}' is a directory, not an HDF5 file", path),
              "specify a file inside the directory"};
    }
    return {
        Fault::data, fmt::format("'{}' is a Zarr store, not an HDF5 file", path),
        fmt::format("convert it to NetCDF-4 in Python: xarray.open_zarr('{}').to_netcdf('new.nc')", path)};
  }
  const std::string start = file_start(path, 16);
  for (const auto& [begins, name, hint] : kFormats) {
    if (!start.starts_with(begins)) continue;
    const std::string converted = std::filesystem::path(path).stem().string() + "-new";
    return {Fault::data, fmt::format("'{}' is {}, not HDF5", path, name),
            fmt::format(fmt::runtime(hint), path, converted)};
  }
  return {Fault::data, fmt::format("'{}' is not an HDF5 file", path),
          "convert other formats with `lockstep data import`; if the file was downloaded, check that it is "
          "not an error web page"};
}

}  // namespace lockstep::data
