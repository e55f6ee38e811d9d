// Decides which disk gets which files of a save: all of them for a resume, or a neighbour's as a replica.
#pragma once

#include <string>
#include <vector>

#include "job/saves/save_manifest.h"

namespace lockstep::trainer::saves {

/// A file that a disk should have.
struct Delivery {
  SavedFile file = {};
  int from = 0;                         ///< a keeper that has the contents; this disk's if possible
  std::vector<std::string> roots = {};  ///< where this disk has them under this name already
};
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Delivery, file, from, roots)

struct Deliveries {
  std::vector<Delivery> files = {};
  std::vector<Delivery> others = {};        ///< what other hosts have written under the same names
  std::vector<std::string> doubts = {};     ///< the names for which nothing decides this disk's version
  std::vector<std::string> inherited = {};  ///< the names whose original is gone, and whose heir this disk is
};
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Deliveries, files, others, doubts, inherited)

/// Returns what the ranks of one disk must read in order to resume. The members must have been hashed.
[[nodiscard]] Deliveries deliveries_for(int keeper, const Seed& seed, const SaveManifest& manifest,
                                        const Holdings& holdings);

/// Returns the members whose contents only one disk has, each with that disk.
[[nodiscard]] std::vector<Delivery> unreplicated(const SaveManifest& manifest, const Holdings& holdings);

}  // namespace lockstep::trainer::saves
