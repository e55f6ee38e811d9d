// Datasets whose elements have names: strings, and enumerations.
#include <algorithm>
#include <cstring>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/hdf5/hdf5_file.h"
#include "data/hdf5/hdf5_types.h"

namespace lockstep::data {
namespace {

/// `count` rows from `first` on, selected in the file, and room for them in memory.
struct Selection {
  Hdf5Handle file, memory;
};

Selection select(hid_t dataset, const Shape& shape, std::int64_t first, std::int64_t count) {
  Selection selection{owned(H5Dget_space(dataset), H5Sclose), {}};
  std::vector<hsize_t> start(static_cast<std::size_t>(shape.rank()), 0);
  std::vector<hsize_t> block(shape.extents().begin(), shape.extents().end());
  if (shape.rank() > 0) {
    start[0] = static_cast<hsize_t>(first);
    block[0] = static_cast<hsize_t>(count);
    H5Sselect_hyperslab(selection.file.id(), H5S_SELECT_SET, start.data(), nullptr, block.data(), nullptr);
  }
  const auto length = static_cast<hsize_t>(H5Sget_select_npoints(selection.file.id()));
  selection.memory = owned(H5Screate_simple(1, &length, nullptr), H5Sclose);
  return selection;
}

/// Strings of variable length are pointers to memory that HDF5 lends.
std::vector<std::string> lent_texts(hid_t dataset, hid_t type, const Selection& rows, std::size_t count) {
  std::vector<char*> lent(count, nullptr);
  if (H5Dread(dataset, type, rows.memory.id(), rows.file.id(), H5P_DEFAULT, lent.data()) < 0) return {};
  std::vector<std::string> texts;
  for (const char* text : lent) texts.emplace_back(text == nullptr ? "" : text);
  H5Dvlen_reclaim(type, rows.memory.id(), H5P_DEFAULT, lent.data());
  return texts;
}

std::vector<std::string> fixed_texts(hid_t dataset, hid_t type, const Selection& rows, std::size_t count,
                                     H5T_str_t padding) {
  const std::size_t width =
      H5Tget_size(type) * static_cast<std::size_t>(H5Sget_select_npoints(rows.file.id())) / count;
  std::vector<char> bytes(width * count);
  if (H5Dread(dataset, type, rows.memory.id(), rows.file.id(), H5P_DEFAULT, bytes.data()) < 0) return {};
  std::vector<std::string> texts;
  for (std::size_t i = 0; i < count; ++i) {
    std::string text(bytes.data() + i * width, width);
    text.resize(std::min(text.find('\0'), text.size()));
    if (padding == H5T_STR_SPACEPAD) text.erase(text.find_last_not_of(' ') + 1);
    texts.push_back(std::move(text));
  }
  return texts;
}

}  // namespace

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
  const auto rows = select(id, state_->compound ? state_->compound->storage.shape : shape, first, count);
  const Hdf5Handle memory = state_->memory_type(type.id());
  const auto size = static_cast<std::size_t>(count);
  auto texts = H5Tis_variable_str(type.id()) > 0
                   ? lent_texts(id, memory.id(), rows, size)
                   : fixed_texts(id, memory.id(), rows, size, H5Tget_strpad(type.id()));
  if (!texts.empty()) return texts;
  throw Error(Fault::data, fmt::format("cannot read the strings of {}: {}", where(), hdf5_reason()),
              "copy or create the file again");
}

void Hdf5File::write_texts(const std::string& name, const std::vector<std::string>& texts) {
  write_texts(name, texts, 0, std::ssize(texts));
}

void Hdf5File::write_texts(const std::string& name, const std::vector<std::string>& texts, std::int64_t first,
                           std::int64_t rows) {
  const Hdf5Guard guard;
  const auto type = owned(H5Tcopy(H5T_C_S1), H5Tclose);
  H5Tset_size(type.id(), H5T_VARIABLE);
  H5Tset_cset(type.id(), H5T_CSET_UTF8);
  const auto extent = static_cast<hsize_t>(rows);
  const auto space = owned(H5Screate_simple(1, &extent, nullptr), H5Sclose);
  const auto creation = owned(H5Pcreate(H5P_DATASET_CREATE), H5Pclose);
  H5Pset_obj_track_times(creation.id(), false);  // equal data makes equal files
  const auto dataset = owned(first > 0 ? H5Dopen2(state_->id(), name.c_str(), H5P_DEFAULT)
                                       : H5Dcreate2(state_->id(), name.c_str(), type.id(), space.id(),
                                                    H5P_DEFAULT, creation.id(), H5P_DEFAULT),
                             H5Dclose);
  if (dataset.valid() && texts.empty()) return;
  const Selection block = select(dataset.id(), Shape{rows}, first, std::ssize(texts));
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
