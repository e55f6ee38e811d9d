// Decides which files form one save of a script, on all disks, and whether that save is complete. A save is
// what all hosts have written in one launch after one step. README.md has the rules with their reasons.
#pragma once

#include <string>
#include <vector>

#include "job/saves/holdings.h"

namespace lockstep::trainer::saves {

/// The part of a save that one disk shows, by which the others are found.
struct Seed {
  int keeper = 0;
  std::string root = {};
  std::string name = {};  ///< of its directory, or of its first file
  bool is_directory = false;
  std::vector<std::string> files = {};  ///< their names; a directory needs none
};
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(Seed, keeper, root, name, is_directory, files)

struct SaveManifest {
  /// The file that dates the save. It is null if the disk does not have the seed.
  const Version* anchor = nullptr;
  /// Several have the same name if several hosts have written it. All belong to `Holdings`.
  std::vector<const Version*> members = {};
  std::string missing = {};    ///< describes what no disk has; empty if the save is complete
  bool has_lost_disk = false;  ///< a disk of its launch is gone
  bool is_withdrawn = false;   ///< it was removed, and no later save has taken its place
  bool has_known_origin = false;
  bool is_closed = true;  ///< all writers have reported their files
};

[[nodiscard]] SaveManifest manifest_of(const Seed& seed, const Holdings& holdings);

/// Returns whether a save is incomplete without this member.
[[nodiscard]] bool is_required(const Version& member, const Seed& seed);

}  // namespace lockstep::trainer::saves
