// The inventories of all disks of a job, merged: which versions of files exist or have existed, and where.
// It decides which copies may be removed.
#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "job/saves/saved_file.h"

namespace lockstep::trainer::saves {

struct Location {
  int keeper = 0;
  const Holding* holding = nullptr;
};

/// One write of a file, with its copies.
struct Version {
  SavedFile file = {};
  std::string kind = {};
  Reading reading = {};
  std::vector<Location> locations = {};
  bool is_removed = false;  ///< the script has removed or overwritten the original
};

class Holdings {
 public:
  explicit Holdings(std::vector<Inventory> disks);
  Holdings(const Holdings&) = delete;
  Holdings& operator=(const Holdings&) = delete;

  [[nodiscard]] const std::vector<Inventory>& disks() const { return disks_; }
  [[nodiscard]] const std::deque<Version>& versions() const { return versions_; }
  [[nodiscard]] std::vector<const Version*> named(const std::string& name) const;
  /// Returns the version that a disk has under this root and name, or null.
  [[nodiscard]] const Version* at(int keeper, const std::string& root, const std::string& name) const;
  /// Returns all files with the contents of this version, whoever has written them. Some may lack a hash.
  [[nodiscard]] std::vector<Location> sources(const Version& version) const;

  /// Returns whether all that the writer has saved at this moment of the launch is known.
  [[nodiscard]] bool is_closed(std::int64_t launch, int writer, const Moment& moment) const;
  /// Returns whether the writer's disk is one of these.
  [[nodiscard]] bool is_present(std::int64_t launch, int writer) const;
  /// Returns the keepers that are known to have taken part in the launch.
  [[nodiscard]] std::set<int> writers(std::int64_t launch) const;

  /// Returns the paths of a disk's copies that are not the last of their contents, or whose original the
  /// script has removed. All disks may remove theirs at once, because no copy counts on another disk's copy.
  [[nodiscard]] std::set<std::string> expendable(int keeper) const;

 private:
  Version& version_of(const SavedFile& file);

  std::vector<Inventory> disks_;
  std::deque<Version> versions_;
  std::multimap<std::string, Version*> by_name_;
  std::multimap<std::string, Location> by_hash_;
  std::map<std::pair<std::int64_t, int>, Closure> closures_;
};

}  // namespace lockstep::trainer::saves
