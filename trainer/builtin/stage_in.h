// Stage-in: the data set on each node's own disk for the length of a run. Each part of a file is read from
// the shared file system by one node and passed on over the network, as in the exascale climate run of Kurth
// et al. (SC 2018): however many nodes train, the file system is read once.
#pragma once

#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "comm/collectives.h"
#include "core/config/options.h"
#include "trainer/files/scratch_files.h"

namespace lockstep::trainer {

class StageIn {
 public:
  /// Collective. Copies data.files and eval.files into the folder that data.stage_in names on each node; does
  /// nothing when it names none. Throws Fault::data when a file cannot be read, a folder has too little
  /// space, or a copy differs.
  StageIn(const Config& config, comm::World& world);

  /// What to open the data with: data.files and eval.files are the copies.
  [[nodiscard]] const Config& config() const noexcept { return config_; }
  /// Collective; once every rank has opened the data. The copies lose their names: their space is free when
  /// the last rank of the node has ended, however it ends. If there are too many to stay open, they keep
  /// their names until this object is destroyed.
  void release();
  /// What was done, for the log; empty when nothing was.
  [[nodiscard]] const std::string& text() const noexcept { return text_; }
  /// Bytes that this rank read from the files themselves.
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
