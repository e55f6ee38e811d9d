// Restores a run from a checkpoint. Per-rank state can be loaded on any number of ranks: compression
// residuals are averaged, and optimizer shards are redistributed.
#pragma once

#include <exception>
#include <optional>
#include <string>
#include <vector>

#include "comm/compress/compression.h"
#include "core/config/options.h"
#include "trainer/checkpoint/checkpoint.h"
#include "trainer/report/run_log.h"
#include "trainer/setup/batch_plan.h"

namespace lockstep::trainer {

/// The node of each rank for which the all-reduces are planned. It is in the shared part of a checkpoint,
/// unless the run is RunPlan::unstaged.
inline constexpr const char* kPlacementKey = "placement";

class Optimizer;
class StepEngine;
struct SyncTraits;

/// In the shared state of a checkpoint that one rank saved alone: a note on what was lost, if anything.
inline constexpr auto kLostKey = "lost";

/// The resumable state found in a run directory.
struct SavedRun {
  std::optional<Checkpoint> checkpoint;  ///< the newest intact one; see read_optimizer_state()
  std::optional<ResumePoint> point;      ///< of that checkpoint
  std::vector<std::string> notes;        ///< for the log
  std::exception_ptr failure;            ///< set if all checkpoints are corrupt; harmless for a finished run
};

/// Collective, blocking.
[[nodiscard]] SavedRun find_saved_run(const Config& config, const std::string& run_directory,
                                      comm::Control& control, const Disks& disks = {});

/// SavedRun::point for commands that only plan. None if there is no readable checkpoint.
[[nodiscard]] std::optional<ResumePoint> resume_point_in(const Config& config,
                                                         const std::string& run_directory);

/// Stores the batch configuration and the number of training samples in a checkpoint.
void save_batching(StateWriter& shared, const Config& config, const BatchPlan& plan, std::int64_t samples);

/// A note if the training set had another size when the checkpoint was written; otherwise empty.
[[nodiscard]] std::string samples_text(const Checkpoint& checkpoint, std::int64_t samples);

/// For a finished run whose earlier steps used a smaller batch: a note on the samples missing from the
/// configured epochs and the settings to train on them. Empty if none are missing or the count is unknown.
[[nodiscard]] std::string unseen_text(const Config& config, const std::string& run_directory,
                                      const BatchPlan& plan);

/// A note on the learning rate if a run that finished after `done` steps is extended; otherwise empty.
[[nodiscard]] std::string longer_text(const Config& config, const std::string& run_directory,
                                      const BatchPlan& plan, std::int64_t done);

/// Asynchronous groups may have trained beyond the step of their checkpoint.
struct UsedAhead {
  std::int64_t microbatches = 0;
  std::int64_t per_step = 1;
};
/// Call before drop_other_kinds().
[[nodiscard]] UsedAhead used_ahead(const Checkpoint& checkpoint);
/// Call after drop_other_kinds(). The step at which a run of `steps` steps resumes. Only asynchronous groups
/// can start within a step, so other rules leave out the steps that were partly used.
[[nodiscard]] std::int64_t first_unused_step(const Checkpoint& checkpoint, const UsedAhead& ahead,
                                             const SyncTraits& rule, std::int64_t steps);
/// The note for a run that therefore resumes at step `first` instead of `saved`.
[[nodiscard]] std::string ahead_text(const UsedAhead& ahead, std::int64_t saved, std::int64_t first);

/// Collective, blocking. Call between constructing and loading the engine: adds the optimizer state that this
/// rank holds to the shared state. Returns a note if the replicas cannot keep their own optimizer state.
[[nodiscard]] std::string read_optimizer_state(Checkpoint& checkpoint, const Optimizer& optimizer,
                                               comm::Control& control);

/// Collective, blocking. With unchanged rank count and groups, each rank restores its own residuals exactly.
/// Otherwise each rank loads the mean of all residuals, and a note is returned.
[[nodiscard]] std::string load_residuals(const Checkpoint& checkpoint, comm::Compression& compression,
                                         comm::Control& control);

/// Call after load(), for rules with local steps. With an unchanged rank count, each rank restores its own
/// replica exactly. Otherwise all start from the synchronised model, and a note is returned.
[[nodiscard]] std::string load_replicas(const Checkpoint& checkpoint, StepEngine& engine, int ranks);

}  // namespace lockstep::trainer
