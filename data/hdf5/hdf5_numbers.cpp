// Numbers that describe a dataset: those of attributes, and the one that elements hold that nobody wrote.
#include <algorithm>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/hdf5/hdf5_file.h"
#include "data/hdf5/hdf5_types.h"
#include "data/numbers.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kQuoted = 60;  ///< characters of a wrong attribute in its error

std::vector<double> numbers_of(hid_t attribute, hid_t type) {
  const auto space = owned(H5Aget_space(attribute), H5Sclose);
  const auto count = H5Sget_simple_extent_npoints(space.id());
  const auto kind = H5Tget_class(type);
  if (kind == H5T_STRING) return numbers_in(attribute_text(attribute).text);
  if ((kind != H5T_INTEGER && kind != H5T_FLOAT) || count <= 0) return {};
  std::vector<double> values(static_cast<std::size_t>(count));
  return H5Aread(attribute, H5T_NATIVE_DOUBLE, values.data()) < 0 ? std::vector<double>{} : values;
}

}  // namespace

std::optional<Hdf5Numbers> Hdf5File::numbers(const std::string& object, const std::string& key) const {
  const Hdf5Guard guard;
  const auto holder = owned(H5Oopen(state_->id(), object.c_str(), H5P_DEFAULT), H5Oclose);
  if (!holder.valid() || H5Aexists(holder.id(), key.c_str()) <= 0) return {};
  const auto attribute = owned(H5Aopen(holder.id(), key.c_str(), H5P_DEFAULT), H5Aclose);
  const auto type = owned(H5Aget_type(attribute.id()), H5Tclose);
  Hdf5Numbers numbers;
  if (type.valid()) {
    numbers.values = numbers_of(attribute.id(), type.id());
    numbers.real = H5Tget_class(type.id()) == H5T_FLOAT;
    numbers.bytes = H5Tget_size(type.id());
  }
  if (!numbers.values.empty()) return numbers;
  const AttributeText value = type.valid() ? attribute_text(attribute.id()) : unreadable_attribute();
  std::string text = value.trouble.empty() ? value.text : value.trouble;
  text.resize(std::min({text.size(), text.find('\n'), kQuoted}));
  throw Error(Fault::data,
              fmt::format("'{}:{}': attribute {} is '{}', not a number", path(), object, key, text),
              fmt::format("correct it, for example with `ncatted -a {},{},o,d,1 {}`, or remove it", key,
                          object.substr(object.rfind('/') + 1), path()));
}

std::optional<double> Hdf5Array::chosen_fill() const {
  const Hdf5Guard guard;
  const auto properties = owned(H5Dget_create_plist(state_->id()), H5Pclose);
  H5D_fill_value_t defined = H5D_FILL_VALUE_UNDEFINED;
  double fill = 0;
  if (!storage().dtype || H5Pfill_value_defined(properties.id(), &defined) < 0 ||
      defined != H5D_FILL_VALUE_USER_DEFINED ||
      H5Pget_fill_value(properties.id(), H5T_NATIVE_DOUBLE, &fill) < 0) {
    return {};
  }
  return fill;
}

bool Hdf5Array::has_unwritten_chunks() const {
  if (storage().layout != Hdf5Layout::chunked) return storage().stored_bytes == 0;
  const Hdf5Guard guard;
  hsize_t written = 0;
  hsize_t all = 1;
  const auto space = owned(H5Dget_space(state_->id()), H5Sclose);
  if (H5Dget_num_chunks(state_->id(), space.id(), &written) < 0) return false;
  for (int axis = 0; axis < storage().shape.rank(); ++axis) {
    const std::int64_t chunk = storage().chunk[axis];
    all *= static_cast<hsize_t>((storage().shape[axis] + chunk - 1) / chunk);
  }
  return written < all;
}

}  // namespace lockstep::data
