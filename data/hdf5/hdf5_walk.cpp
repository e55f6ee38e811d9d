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
