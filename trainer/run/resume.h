// What a resumed run takes from a checkpoint. What ranks saved each for themselves comes back at any number
// of ranks: residuals of compression as their mean, parts of a sharded optimizer as whole slots.
#pragma once

#include <exception>
#include <optional>
#include <string>
#include <vector>

#include "comm/compress/compression.h"
#include "core/config/options.h"
#include "data/loader/loader.h"
#include "trainer/checkpoint/checkpoint.h"
#include "trainer/report/run_log.h"
#include "trainer/setup/batch_plan.h"

namespace lockstep::trainer {

class StepEngine;

/// What a run directory offers to resume from.
struct SavedRun {
  std::optional<Checkpoint>
      checkpoint;                    ///< the newest intact one, with the parts of a sharded optimizer joined
  std::optional<ResumePoint> point;  ///< of that checkpoint
  std::vector<std::string> notes;    ///< for the log
  std::exception_ptr failure;  ///< there are checkpoints, but none is intact: a run that is done needs none
};

/// Collective, blocking.
[[nodiscard]] SavedRun find_saved_run(const Config& config, const std::string& run_directory,
                                      comm::Control& control);

/// SavedRun::point for commands that only plan. None if there is no readable checkpoint.
[[nodiscard]] std::optional<ResumePoint> resume_point_in(const Config& config,
                                                         const std::string& run_directory);

/// For checkpoints: how batches were made, and from how many training samples.
void save_batching(StateWriter& shared, const Config& config, const BatchPlan& plan, std::int64_t samples);

/// A note if the training set had another size when the checkpoint was written; otherwise empty.
[[nodiscard]] std::string samples_text(const Checkpoint& checkpoint, std::int64_t samples);

/// For a run that was done: how many samples of the epochs that the config asks for it did not see, because
/// its steps had fewer, and the settings that go on to them; empty: it saw all, or nobody knows.
[[nodiscard]] std::string unseen_text(const Config& config, const std::string& run_directory,
                                      const BatchPlan& plan);

/// Metric and split that evaluations of such samples are judged by: "accuracy of test".
[[nodiscard]] std::string judge_text(const Config& config, const data::LoaderSpec& samples);

/// What changes for a run that was done after `done` steps and goes on to more; empty for others.
[[nodiscard]] std::string longer_text(const Config& config, const std::string& run_directory,
                                      const BatchPlan& plan, std::int64_t done);

/// Collective, blocking. On as many ranks and with the same groups every rank goes on with its own residuals,
/// bit for bit; otherwise every rank takes the mean of all ranks' residuals, and the sentence returned says
/// so.
[[nodiscard]] std::string load_residuals(const Checkpoint& checkpoint, comm::Compression& compression,
                                         comm::Control& control);

/// After load(), where replicas train by themselves: on as many ranks every one goes on with its own, bit for
/// bit; otherwise all start from the settled model, and the sentence returned says so.
[[nodiscard]] std::string load_replicas(const Checkpoint& checkpoint, StepEngine& engine, int ranks);

}  // namespace lockstep::trainer
