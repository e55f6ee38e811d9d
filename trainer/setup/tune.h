// `allreduce.name: auto` in a training run: how long backward takes is measured on the replica, comm/autotune
// chooses schedule and bucket size for it, and a resumed run takes what the run chose at first.
// `compress.name: auto` times passes of the replica, too.
#pragma once

#include <memory>
#include <string>

#include "comm/autotune/autotune.h"
#include "comm/collectives.h"
#include "comm/compress/auto/auto_choice.h"
#include "comm/transport.h"
#include "core/config/options.h"
#include "data/source.h"
#include "trainer/report/run_log.h"
#include "trainer/step/options.h"
#include "trainer/step/replica.h"

namespace lockstep::trainer {

/// What the choice depends on. The loader is moved on: seek it afterwards.
struct TuneRun {
  const Config& config;
  comm::World& world;
  comm::Control& control;
  RunLog& log;
  const std::string& run_directory;
  bool resume;
  Replica& replica;
  data::Loader& loader;
  Stream& compute;
  bool records;        ///< steps are recorded where they can be
  int ranks_per_node;  ///< on the fullest node
  int saved_ranks;     ///< that wrote the checkpoint; 0: there is none
};

/// Whether the config leaves schedule and bucket size to measurement.
[[nodiscard]] bool chooses_schedule(const Config& config);

/// Collective, blocks. `saved`: the checkpoint that the run goes on from, or nothing. Its choice stays where
/// ranks and ranks per node do: what works on one node may not work on two. Writes allreduce.json into the
/// run directory.
[[nodiscard]] comm::Choice choose_schedule(const TuneRun& run, const StateReader& saved,
                                           std::int64_t first_bucket_bytes);

/// Collective, blocks. Times passes over real batches together with their exchange, and updates nothing.
[[nodiscard]] comm::CompressorChoice choose_compressor(const TuneRun& run, const StepOptions& step,
                                                       comm::Collectives& collectives,
                                                       bool has_own_optimizer);

/// The choice with the ranks that it was made for, as files and checkpoints keep it.
[[nodiscard]] std::string choice_text(const comm::Choice& choice, const TuneRun& run);
/// For checkpoints: keeps choice_text() under "allreduce".
void save_choice(StateWriter& shared, const std::string& choice);

}  // namespace lockstep::trainer
