// Members of compound types, such as the columns of a NumPy record array, as datasets of their own.
#include <algorithm>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/hdf5/hdf5_types.h"

namespace lockstep::data {
namespace {

Hdf5Handle type_of_member(hid_t dataset, const std::string& member) {
  const auto compound = owned(H5Dget_type(dataset), H5Tclose);
  const auto index = static_cast<unsigned>(H5Tget_member_index(compound.id(), member.c_str()));
  return owned(H5Tget_member_type(compound.id(), index), H5Tclose);
}

/// Returns the extents of an array type, and none for another type.
std::vector<hsize_t> array_extents(hid_t type) {
  if (H5Tget_class(type) != H5T_ARRAY) return {};
  std::vector<hsize_t> extents(static_cast<std::size_t>(H5Tget_array_ndims(type)));
  H5Tget_array_dims2(type, extents.data());
  return extents;
}

}  // namespace

Hdf5Handle Hdf5Array::State::element_type() const {
  if (!compound) return owned(H5Dget_type(id()), H5Tclose);
  Hdf5Handle type = type_of_member(id(), member);
  if (H5Tget_class(type.id()) == H5T_ARRAY) return owned(H5Tget_super(type.id()), H5Tclose);
  return type;
}

Hdf5Handle Hdf5Array::State::memory_type(hid_t element) const {
  // HDF5 does not convert bitfields to integers.
  if (storage.type == "bitfield" && element == H5T_NATIVE_UINT8) element = H5T_NATIVE_B8;
  if (!compound) return {element, nullptr};
  const std::vector<hsize_t> extents = array_extents(type_of_member(id(), member).id());
  const auto rank = static_cast<unsigned>(extents.size());
  const auto inner =
      owned(rank == 0 ? H5Tcopy(element) : H5Tarray_create2(element, rank, extents.data()), H5Tclose);
  Hdf5Handle outer = owned(H5Tcreate(H5T_COMPOUND, H5Tget_size(inner.id())), H5Tclose);
  H5Tinsert(outer.id(), member.c_str(), 0, inner.id());
  return outer;
}

std::vector<std::string> Hdf5Array::members() const {
  const Hdf5Guard guard;
  std::vector<std::string> names;
  const Hdf5Handle type = state_->element_type();
  if (state_->compound || H5Tget_class(type.id()) != H5T_COMPOUND) return names;
  for (int i = 0; i < H5Tget_nmembers(type.id()); ++i) {
    char* const name = H5Tget_member_name(type.id(), static_cast<unsigned>(i));
    names.emplace_back(name);
    H5free_memory(name);
  }
  return names;
}

Hdf5Array Hdf5Array::member(const std::string& name) const {
  const Hdf5Guard guard;
  if (const std::vector<std::string> names = members(); std::ranges::find(names, name) == names.end())
    throw Error(Fault::data, fmt::format("{} has no member '{}'", where(), name),
                names.empty() ? "it is not of a compound type"
                              : fmt::format("choose one of: {}", fmt::join(names, ", ")));
  const auto state =
      std::make_shared<State>(state_->file, state_->name + "/" + name, Hdf5Handle(), Hdf5Storage());
  state->compound = state_;
  state->member = name;
  std::vector<std::int64_t> extents = storage().shape.extents();
  for (const hsize_t extent : array_extents(type_of_member(state_->id(), name).id()))
    extents.push_back(static_cast<std::int64_t>(extent));
  const Hdf5Handle element = state->element_type();
  state->storage.shape = Shape(extents);
  state->storage.type = type_text(element.id());
  state->storage.dtype = dtype_of_type(element.id());
  state->storage.stored_bytes = storage().stored_bytes;
  return Hdf5Array(state);
}

}  // namespace lockstep::data
