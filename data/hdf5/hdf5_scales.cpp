// Dimension scales: datasets that number the axes of others, as NetCDF's coordinate variables do.
#include <array>

#include "data/hdf5/hdf5_file.h"
#include "data/hdf5/hdf5_types.h"

namespace lockstep::data {

std::vector<std::string> Hdf5File::scales(const std::string& object) const {
  const Hdf5Guard guard;
  constexpr const char* kKey = "DIMENSION_LIST";  // for each axis references to its scales
  const auto holder = owned(H5Oopen(state_->id(), object.c_str(), H5P_DEFAULT), H5Oclose);
  if (!holder.valid() || H5Aexists(holder.id(), kKey) <= 0) return {};
  const auto attribute = owned(H5Aopen(holder.id(), kKey, H5P_DEFAULT), H5Aclose);
  const auto type = owned(H5Aget_type(attribute.id()), H5Tclose);
  const auto space = owned(H5Aget_space(attribute.id()), H5Sclose);
  if (H5Tget_class(type.id()) != H5T_VLEN) return {};
  const auto element = owned(H5Tget_super(type.id()), H5Tclose);
  const auto axes = H5Sget_simple_extent_npoints(space.id());
  if (H5Tequal(element.id(), H5T_STD_REF_OBJ) <= 0 || axes <= 0) return {};
  std::vector<hvl_t> lists(static_cast<std::size_t>(axes));
  if (H5Aread(attribute.id(), type.id(), lists.data()) < 0) return {};
  std::vector<std::string> paths;
  for (const hvl_t& list : lists) {
    std::array<char, 1024> path{};
    if (list.len > 0) {
      const auto scale = owned(H5Rdereference2(holder.id(), H5P_DEFAULT, H5R_OBJECT, list.p), H5Oclose);
      if (scale.valid()) H5Iget_name(scale.id(), path.data(), path.size());
    }
    paths.emplace_back(path.data());
  }
  H5Dvlen_reclaim(type.id(), space.id(), H5P_DEFAULT, lists.data());
  return paths;
}

}  // namespace lockstep::data
