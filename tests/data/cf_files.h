// NetCDF-like variables for tests: a dataset with attributes, made through the HDF5 library.
#pragma once

#include <cmath>
#include <string>
#include <vector>

#include "data/elements.h"
#include "hdf5_raw.h"

namespace lockstep::data {

/// An attribute of `object`, converted from doubles; one element makes a scalar.
inline void put_numbers_on(const RawFile& file, const std::string& object, const char* key, hid_t type,
                           const std::vector<double>& values) {
  const hsize_t count = values.size();
  const auto space = count == 1 ? owned(H5Screate(H5S_SCALAR), H5Sclose)
                                : owned(H5Screate_simple(1, &count, nullptr), H5Sclose);
  const auto attribute = owned(H5Acreate_by_name(file.id(), object.c_str(), key, type, space.id(),
                                                 H5P_DEFAULT, H5P_DEFAULT, H5P_DEFAULT),
                               H5Aclose);
  std::vector<double> stored = values;  // converted in place: rows of 8 bytes have room for every type
  EXPECT_GE(H5Tconvert(H5T_NATIVE_DOUBLE, type, count, stored.data(), nullptr, H5P_DEFAULT), 0);
  EXPECT_GE(H5Awrite(attribute.id(), type, stored.data()), 0) << key;
}

inline void put_text_on(const RawFile& file, const std::string& object, const char* key,
                        const std::string& text) {
  const auto type = owned(H5Tcopy(H5T_C_S1), H5Tclose);
  H5Tset_size(type.id(), text.size() + 1);
  const auto space = owned(H5Screate(H5S_SCALAR), H5Sclose);
  const auto attribute = owned(H5Acreate_by_name(file.id(), object.c_str(), key, type.id(), space.id(),
                                                 H5P_DEFAULT, H5P_DEFAULT, H5P_DEFAULT),
                               H5Aclose);
  EXPECT_GE(H5Awrite(attribute.id(), type.id(), text.c_str()), 0) << key;
}

/// All values of the tensor "x" at the top of a file as recipes see them; NaN is missing.
inline std::vector<double> values_of(const std::vector<std::string>& files, const std::string& tensor = "x") {
  const auto set = open_hdf5(files, "/");
  const int index = tensor_index(*set, tensor);
  if (index < 0) return {};
  std::vector<std::int64_t> rows(static_cast<std::size_t>(set->size()));
  for (std::size_t i = 0; i < rows.size(); ++i) rows[i] = static_cast<std::int64_t>(i);
  std::vector<std::byte> bytes;
  read_tensor(*set, index, rows, bytes);
  const TensorSpec& spec = set->sample()[static_cast<std::size_t>(index)];
  std::vector<double> values;
  for (std::size_t i = 0; i < rows.size() * static_cast<std::size_t>(spec.shape.count()); ++i) {
    values.push_back(is_missing(bytes.data(), spec.dtype, i)
                         ? std::nan("")
                         : element_as<double>(bytes.data(), spec.dtype, i));
  }
  return values;
}

/// Equal, where NaN equals NaN.
inline void expect_values(const std::vector<double>& got, const std::vector<double>& wanted) {
  ASSERT_EQ(got.size(), wanted.size());
  for (std::size_t i = 0; i < got.size(); ++i) {
    if (std::isnan(wanted[i])) {
      EXPECT_TRUE(std::isnan(got[i])) << i << ": " << got[i];
    } else {
      EXPECT_EQ(got[i], wanted[i]) << i;
    }
  }
}

}  // namespace lockstep::data
