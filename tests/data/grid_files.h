// A NetCDF-like field whose values are a function of their position, stored in any order.
#pragma once

#include <cmath>
#include <string>
#include <vector>

#include "tests/data/sample_files.h"

namespace lockstep::data {

struct FieldLayout {
  std::vector<double> days{0, 1, 2}, lat{35, 45, 55, 70}, lon{0, 90, 180, 270};
  bool transposed = false;  ///< [time, lon, lat]
  bool hours = false;       ///< times in other units from another epoch
};

inline void put_field(const RawFile& file, const std::vector<std::string>& names, const FieldLayout& layout) {
  const auto& rows = layout.transposed ? layout.lon : layout.lat;
  const auto& columns = layout.transposed ? layout.lat : layout.lon;
  std::vector<double> values, times;
  for (const double day : layout.days) {
    times.push_back(layout.hours ? 24 * day + 12 : day);
    const auto at = [&](double lat, double lon) {
      return day + lat / 128 + std::fmod(lon + 360, 360) / 65536;
    };
    for (const double row : rows)
      for (const double column : columns)
        values.push_back(layout.transposed ? at(column, row) : at(row, column));
  }
  file.put_numbers("time", H5T_IEEE_F64LE, {times.size()}, times);
  put_text_attribute(file, "time", "units",
                     layout.hours ? "hours since 1999-12-31 12:00:00" : "days since 2000-1-1");
  file.put_numbers("lat", H5T_IEEE_F32LE, {layout.lat.size()}, layout.lat);
  file.put_numbers("lon", H5T_IEEE_F32LE, {layout.lon.size()}, layout.lon);
  put_text_attribute(file, "/", "_NCProperties", "version=2");
  for (const std::string& name : names) {
    file.put_numbers(name, H5T_IEEE_F32LE, {times.size(), rows.size(), columns.size()}, values);
    put_scales(file, name, {"time", layout.transposed ? "lon" : "lat", layout.transposed ? "lat" : "lon"});
  }
}

}  // namespace lockstep::data
