#include "job/saves/deliveries.h"

#include <algorithm>
#include <map>
#include <ranges>
#include <set>

namespace lockstep::trainer::saves {
namespace {

using Rivals = std::vector<const Version*>;  // the members with one name

Delivery delivery_of(const Version& version, int keeper, const Holdings& holdings) {
  const std::vector<Location> sources = holdings.sources(version);
  Delivery delivery{version.file, sources.empty() ? keeper : sources.front().keeper};
  for (const Location& each : sources) {
    if (each.keeper != keeper) continue;
    delivery.from = keeper;
    if (each.holding->file.name == version.file.name) delivery.roots.push_back(each.holding->root);
  }
  return delivery;
}

/// Returns the version that this disk's ranks have written, or null.
const Version* own_version(const Rivals& rivals, int keeper, const Holdings& holdings) {
  // A part of a save belongs to a rank, so it follows that rank to another host.
  const Version* const held = holdings.at(keeper, "", rivals.front()->file.name);
  const auto found = std::ranges::find_if(rivals, [&](const Version* each) {
    return each->file.launch.number == 0 ? each == held : each->file.launch.keeper == keeper;
  });
  return found == rivals.end() ? nullptr : *found;
}

/// Returns whether this disk is the one to take the place of an original that no disk has.
bool inherits(const Version& version, int keeper, const Holdings& holdings) {
  const auto is_original = [&](const Location& each) {
    return !each.holding->is_copy && each.holding->file.name == version.file.name;
  };
  const int writer = version.file.launch.keeper;
  const bool has_successor = std::ranges::count(holdings.disks(), writer, &Inventory::keeper) > 0;
  return keeper == (has_successor ? writer : 0) &&
         std::ranges::none_of(holdings.sources(version), is_original);
}

}  // namespace

Deliveries deliveries_for(int keeper, const Seed& seed, const SaveManifest& manifest,
                          const Holdings& holdings) {
  std::map<std::string, Rivals> by_name;
  for (const Version* each : manifest.members) by_name[each->file.name].push_back(each);
  Deliveries result;
  for (const auto& [name, rivals] : by_name) {
    const Version* const first = rivals.front();
    const Version* const own = own_version(rivals, keeper, holdings);
    const Version& chosen = own != nullptr ? *own : *first;
    const bool are_equal =
        std::ranges::all_of(rivals, [&](const Version* each) { return each->file.hash == first->file.hash; });
    // Without a record of their writers, one of two different files may be an old copy.
    const bool are_of_one_step =
        manifest.has_known_origin || std::ranges::all_of(rivals, [&](const Version* each) {
          return !each->reading.progress.empty() && each->reading.progress == first->reading.progress;
        });
    if (!are_equal && is_required(chosen, seed) && (own == nullptr || !are_of_one_step))
      result.doubts.push_back(name);
    result.files.push_back(delivery_of(chosen, keeper, holdings));
    if (inherits(chosen, keeper, holdings)) result.inherited.push_back(name);
    for (const Version* each : rivals)
      if (each->file.hash != chosen.file.hash && each->file.role != Role::log)
        result.others.push_back(delivery_of(*each, keeper, holdings));
  }
  return result;
}

std::vector<Delivery> unreplicated(const SaveManifest& manifest, const Holdings& holdings) {
  std::vector<Delivery> found;
  for (const Version* each : manifest.members) {
    std::set<int> keepers;
    for (const Location& source : holdings.sources(*each)) keepers.insert(source.keeper);
    // Every disk's catalog has the target of a link.
    if (keepers.size() == 1 && each->file.link.empty()) found.push_back({each->file, *keepers.begin()});
  }
  return found;
}

}  // namespace lockstep::trainer::saves
