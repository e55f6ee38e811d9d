// Compares the data files that the ranks see. Files of one name are copies, and must be equal. Files that
// only some hosts have are shards (data/hosts.h), and each of those is read by one host.
#pragma once

#include <map>
#include <string>
#include <vector>

#include "comm/collectives.h"
#include "core/config/options.h"
#include "data/hosts.h"

namespace lockstep::trainer {

class HostFiles {
 public:
  /// Collective. Throws Fault::data on all ranks if copies differ, or if a shard of the run in `resumed` has
  /// gone or changed. `control` must outlive the result.
  HostFiles(const Config& config, comm::Control& control, const std::string& resumed = "");

  /// With the files that this rank's host reads.
  [[nodiscard]] const Config& config() const { return config_; }
  /// Null if all ranks have all files of the section "data" or "eval".
  [[nodiscard]] const data::Hosts* shards(const std::string& section) const {
    return shards_.contains(section) ? &shards_.at(section) : nullptr;
  }
  [[nodiscard]] const std::vector<std::string>& notes() const { return notes_; }
  /// Records the shards for a restart. Call it on rank 0.
  void store(const std::string& run_directory) const;

 private:
  void compare(const std::string& section, comm::Control& control, const std::string& resumed);

  Config config_;
  std::map<std::string, data::Hosts> shards_;
  std::map<std::string, std::string> records_;
  std::vector<std::string> notes_;
};

}  // namespace lockstep::trainer
