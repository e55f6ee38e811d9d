// Wrappers for functions whose signature differs between HDF5 versions. Overload resolution on the function
// type replaces version checks. Internal to data/hdf5/.
#pragma once

#include <cstddef>
#include <cstdint>
#include <span>
#include <string>

#include <hdf5.h>

namespace lockstep::data {

/// read_chunk(H5Dread_chunk, ...) reads the raw chunk at `corner`; `into` must have its stored size.
inline herr_t read_chunk(herr_t (*read)(hid_t, hid_t, const hsize_t*, std::uint32_t*, void*), hid_t dataset,
                         const hsize_t* corner, std::uint32_t* skipped_filters, std::span<std::byte> into) {
  return read(dataset, H5P_DEFAULT, corner, skipped_filters, into.data());
}
/// Since HDF5 2.0 the function takes the buffer size.
inline herr_t read_chunk(herr_t (*read)(hid_t, hid_t, const hsize_t*, std::uint32_t*, void*, std::size_t*),
                         hid_t dataset, const hsize_t* corner, std::uint32_t* skipped_filters,
                         std::span<std::byte> into) {
  std::size_t room = into.size();
  return read(dataset, H5P_DEFAULT, corner, skipped_filters, into.data(), &room);
}

/// identity_of(H5Oget_info, object) is equal for two handles to the same object in the same file.
template <class Info>
std::string identity_of(const Info& info) {
  const auto bytes = [](const auto& value) {
    return std::string(reinterpret_cast<const char*>(&value), sizeof value);
  };
  if constexpr (requires { info.token; }) {
    return bytes(info.fileno) + bytes(info.token);
  } else {
    return bytes(info.fileno) + bytes(info.addr);
  }
}
template <class Info>
std::string identity_of(herr_t (*get)(hid_t, Info*), hid_t object) {
  Info info{};
  return get(object, &info) < 0 ? std::string() : identity_of(info);
}
/// Since HDF5 1.12 the function takes a mask of the fields to retrieve.
template <class Info>
std::string identity_of(herr_t (*get)(hid_t, Info*, unsigned), hid_t object) {
  Info info{};
  return get(object, &info, H5O_INFO_BASIC) < 0 ? std::string() : identity_of(info);
}

}  // namespace lockstep::data
