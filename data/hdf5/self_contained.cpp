#include "data/hdf5/self_contained.h"

#include <algorithm>

#include <hdf5.h>

#include "data/hdf5/hdf5_file.h"
#include "data/hdf5/hdf5_types.h"

namespace lockstep::data {
namespace {

bool stored_elsewhere(hid_t group, const char* name) {
  const auto object = owned(H5Oopen(group, name, H5P_DEFAULT), H5Oclose);
  if (!object.valid() || H5Iget_type(object.id()) != H5I_DATASET) return false;
  const auto properties = owned(H5Dget_create_plist(object.id()), H5Pclose);
  return H5Pget_layout(properties.id()) == H5D_VIRTUAL || H5Pget_external_count(properties.id()) > 0;
}

/// 1 ends the visit.
template <class Info>
herr_t visit_link(hid_t group, const char* name, const Info* link, void* found) {
  const bool elsewhere =
      link->type == H5L_TYPE_EXTERNAL || (link->type == H5L_TYPE_HARD && stored_elsewhere(group, name));
  if (elsewhere) *static_cast<std::string*>(found) = "/" + std::string(name);
  return elsewhere ? 1 : 0;
}

}  // namespace

std::string find_external_object(const std::string& path) {
  static_cast<void>(Hdf5File::open(path));  // tells what is wrong with it
  const Hdf5Guard guard;
  const auto file = open_to_read(path);
  std::string found;
  H5Lvisit(file.id(), H5_INDEX_NAME, H5_ITER_INC, visit_link<H5L_info_t>, &found);
  return found;
}

}  // namespace lockstep::data
