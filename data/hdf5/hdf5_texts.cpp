// Datasets whose elements have names: strings, and enumerations.
#include <algorithm>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/hdf5/hdf5_file.h"
#include "data/hdf5/hdf5_types.h"

namespace lockstep::data {

std::vector<std::string> Hdf5Array::read_texts(std::int64_t first, std::int64_t count) const {
  const Shape& shape = storage().shape;
  const Hdf5Guard guard;
  const hid_t id = state_->id();
  const Hdf5Handle type = state_->element_type();
  const bool characters = shape.rank() == 2 && H5Tget_size(type.id()) == 1 && !state_->compound;
  if (H5Tget_class(type.id()) != H5T_STRING ||
      (shape.rank() > 0 && shape.count() != shape[0] && !characters)) {
    throw Error(Fault::data,
                fmt::format("{} of type {} and shape {} does not contain one string per row", where(),
                            storage().type, shape.text()),
                "choose another HDF5 dataset");
  }
  if (count == 0) return {};
  const Hdf5Selection rows = select_rows(id, first, count);
  const Hdf5Handle memory = state_->memory_type(type.id());
  auto texts = read_strings(
      type.id(), memory.id(), rows.memory.id(), static_cast<std::size_t>(count), [&](void* into) {
        return H5Dread(id, memory.id(), rows.memory.id(), rows.file.id(), H5P_DEFAULT, into);
      });
  if (texts) return *std::move(texts);
  throw Error(Fault::data, fmt::format("cannot read the strings of {}: {}", where(), hdf5_reason()),
              "copy or create the file again");
}

void Hdf5File::write_texts(const std::string& name, const std::vector<std::string>& texts) {
  write_texts(name, texts, 0, std::ssize(texts));
}

void Hdf5File::write_texts(const std::string& name, const std::vector<std::string>& texts, std::int64_t first,
                           std::int64_t rows) {
  const Hdf5Guard guard;
  const Hdf5Handle type = variable_string_type(H5T_CSET_UTF8);
  const auto extent = static_cast<hsize_t>(rows);
  const auto space = owned(H5Screate_simple(1, &extent, nullptr), H5Sclose);
  const auto creation = owned(H5Pcreate(H5P_DATASET_CREATE), H5Pclose);
  H5Pset_obj_track_times(creation.id(), false);  // equal data makes equal files
  const auto dataset = owned(first > 0 ? H5Dopen2(state_->id(), name.c_str(), H5P_DEFAULT)
                                       : H5Dcreate2(state_->id(), name.c_str(), type.id(), space.id(),
                                                    H5P_DEFAULT, creation.id(), H5P_DEFAULT),
                             H5Dclose);
  if (dataset.valid() && texts.empty()) return;
  const Hdf5Selection block = select_rows(dataset.id(), first, std::ssize(texts));
  std::vector<const char*> lent;
  for (const std::string& text : texts) lent.push_back(text.c_str());
  if (dataset.valid() &&
      H5Dwrite(dataset.id(), type.id(), block.memory.id(), block.file.id(), H5P_DEFAULT, lent.data()) >= 0)
    return;
  throw Error(Fault::data, fmt::format("cannot write '{}:{}': {}", path(), name, hdf5_reason()),
              "check the free space on the disk");
}

std::map<std::int64_t, std::string> Hdf5Array::enumeration() const {
  std::map<std::int64_t, std::string> names;
  const Hdf5Guard guard;
  const auto type = state_->element_type();
  if (H5Tget_class(type.id()) != H5T_ENUM) return names;
  const auto base = owned(H5Tget_super(type.id()), H5Tclose);
  for (int i = 0; i < H5Tget_nmembers(type.id()); ++i) {
    std::int64_t value = 0;  // room for the widest; converted in place
    H5Tget_member_value(type.id(), static_cast<unsigned>(i), &value);
    H5Tconvert(base.id(), H5T_NATIVE_INT64, 1, &value, nullptr, H5P_DEFAULT);
    char* name = H5Tget_member_name(type.id(), static_cast<unsigned>(i));
    names[value] = name;
    H5free_memory(name);
  }
  return names;
}

}  // namespace lockstep::data
