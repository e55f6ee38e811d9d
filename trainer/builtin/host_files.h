// Compares the data files that the ranks see. Files of one name are copies, and must be equal: fingerprints
// check that at once, and full hashes follow (copy_check.h). Files that only some hosts have are shards
// (data/hosts.h), and each of those is read by one host.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "comm/collectives.h"
#include "core/config/options.h"
#include "data/hosts.h"
#include "trainer/builtin/copy_check.h"

namespace lockstep::trainer {

/// The run that a command continues or takes weights from, whose shards must all be there.
struct EarlierRun {
  enum class Use : std::uint8_t { trains, evaluates, predicts };
  std::string directory = {};  ///< empty: none
  Use use = Use::trains;
  bool needs_training_files = true;  ///< false: only those of eval.files
};

class HostFiles {
 public:
  /// Collective. Throws Fault::data on all ranks if fingerprints of copies differ, or if a shard of `run` has
  /// gone or changed. `control` must outlive the result.
  HostFiles(const Config& config, comm::Control& control, EarlierRun run = {});

  /// With the files that this rank's host reads.
  [[nodiscard]] const Config& config() const { return config_; }
  /// Null if all ranks have all files of the section "data" or "eval".
  [[nodiscard]] const data::Hosts* shards(const std::string& section) const {
    return shards_.contains(section) ? &shards_.at(section) : nullptr;
  }
  /// A number that is equal on the ranks that read the same files; none if all ranks do.
  [[nodiscard]] std::optional<std::int64_t> holding() const;
  [[nodiscard]] const std::vector<std::string>& notes() const { return notes_; }
  /// Collective. run_on_hosts() for work that uses shards().
  void run_on_hosts(const std::function<void()>& work) const;
  /// Collective. Returns whether the copies have been compared in full, and waits at most `patience_s` for
  /// that. Throws Fault::data on all ranks if they differ.
  [[nodiscard]] bool has_compared_copies(double patience_s);
  /// Records the shards for a restart. Call it on rank 0.
  void store(const std::string& run_directory) const;

 private:
  [[nodiscard]] std::vector<std::string> stored_record(const std::string& section) const;
  [[nodiscard]] bool stages_files_of_rank_zero() const;
  void compare(const std::string& section);

  Config config_;
  comm::Control& control_;
  EarlierRun run_;
  std::map<std::string, data::Hosts> shards_;
  std::map<std::string, std::string> records_;
  std::vector<std::string> notes_;
  std::vector<CopyCheck::Copy> copies_;  ///< that this rank hashes
  std::optional<CopyCheck> copy_check_;  ///< none if no file has a copy
};

}  // namespace lockstep::trainer
