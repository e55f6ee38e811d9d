// Hdf5File::walk(): links make a file's groups a graph, and a group may contain itself.
#include <algorithm>
#include <map>

#include "data/hdf5/hdf5_types.h"
#include "data/hdf5/hdf5_versions.h"

namespace lockstep::data {
namespace {

/// Nobody nests groups deeper. Paths of deeper ones would grow with the square of their depth.
constexpr int kDeepest = 32;

}  // namespace

std::string Hdf5File::identity(const std::string& name) const {
  const Hdf5Guard guard;
  const auto object = owned(H5Oopen(state_->id(), name.c_str(), H5P_DEFAULT), H5Oclose);
  const std::size_t slash = name.rfind('/');  // a member of a compound type is no object
  if (!object.valid())
    return slash == std::string::npos || slash == 0 ? path() + name
                                                    : identity(name.substr(0, slash)) + name.substr(slash);
  std::string file(static_cast<std::size_t>(std::max<ssize_t>(0, H5Fget_name(object.id(), nullptr, 0))), ' ');
  H5Fget_name(object.id(), file.data(), file.size() + 1);
  // HDF5's number of the file comes first, and changes whenever the file is opened again.
  return file_identity(file) + identity_of(H5Oget_info, object.id()).substr(sizeof H5O_info_t::fileno);
}

std::vector<Hdf5Group> Hdf5File::walk() const {
  const Hdf5Guard guard;
  std::map<std::string, std::string> met;  // identity -> path
  std::vector<Hdf5Group> found;
  std::vector<Hdf5Group> ahead{{"/", 0, {}}};
  while (!ahead.empty()) {
    Hdf5Group group = std::move(ahead.back());
    ahead.pop_back();
    const auto object = owned(H5Oopen(state_->id(), group.path.c_str(), H5P_DEFAULT), H5Oclose);
    const auto [first, fresh] = met.try_emplace(identity_of(H5Oget_info, object.id()), group.path);
    if (!fresh) group.same_as = first->second;
    found.push_back(group);
    if (!fresh || group.depth == kDeepest) continue;
    auto names = groups(group.path);
    std::ranges::reverse(names);  // the last one ahead is the next
    const std::string prefix = group.path == "/" ? "/" : group.path + "/";
    for (const auto& name : names) ahead.push_back({prefix + name, group.depth + 1, {}});
  }
  return found;
}

}  // namespace lockstep::data
