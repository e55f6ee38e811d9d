// Stage-in copies the dataset to node-local disks for the duration of a run. One node reads each chunk from
// the shared file system and forwards it over the network, as in the exascale climate run of Kurth et al. (SC
// 2018), so the data is read once regardless of the number of nodes.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "comm/collectives.h"
#include "core/config/options.h"
#include "job/files/scratch_files.h"

namespace lockstep::trainer {

/// Whether the config stages whole files, instead of scattering their samples (scattered_part.h).
[[nodiscard]] bool stages_copies(const Config& config);

class StageIn {
 public:
  /// Collective. Copies data.files and eval.files into the directory data.stage_in on each node; does nothing
  /// unless stages_copies(). With the `holding` of HostFiles, each node copies the shard that it has. Throws
  /// Fault::data if a file is unreadable, space is insufficient, or a copy is corrupt.
  StageIn(const Config& config, comm::World& world, std::optional<std::int64_t> holding = {});

  /// The config with data.files and eval.files pointing at the copies.
  [[nodiscard]] const Config& config() const noexcept { return config_; }
  /// Collective; call after every rank has opened the data. Unlinks the copies, so their space is freed when
  /// the node's last rank exits, even on a crash. If there are too many to keep open, they stay linked until
  /// this object is destroyed.
  void release();
  /// A log message; empty if nothing was copied.
  [[nodiscard]] const std::string& text() const noexcept { return text_; }
  /// Bytes that this rank read from the source files.
  [[nodiscard]] std::int64_t bytes_read() const noexcept { return bytes_read_; }

 private:
  Config config_;
  std::optional<comm::Control> control_;  ///< until release()
  std::unique_ptr<ScratchFiles> copies_;  ///< on the first rank of a node
  bool keeps_names_ = false;
  std::string text_;
  std::int64_t bytes_read_ = 0;
};

}  // namespace lockstep::trainer
