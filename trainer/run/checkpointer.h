// Checkpointing: when a checkpoint is due, what it contains, and how it is reported. Scheduled checkpoints
// are written at the configured steps. Periodic checkpoints (`guard`) cover the time between them: one before
// every evaluation, and one whenever rank 0's timer expires.
//
// Saving is asynchronous: a background thread writes a copy of the state. On the CPU that thread also makes
// the copy, while the next step runs up to its optimizer update.
#pragma once

#include <algorithm>
#include <chrono>
#include <future>
#include <mutex>
#include <optional>
#include <string>

#include "core/error.h"
#include "trainer/checkpoint/checkpoint.h"
#include "trainer/report/progress.h"
#include "trainer/report/run_log.h"
#include "trainer/run/step_engine.h"

namespace lockstep::trainer {

/// Why a checkpoint is written.
enum class SaveReason : std::uint8_t {
  guard,  ///< periodic or before an evaluation
  asked,  ///< scheduled by a setting
  last,   ///< final: a write error fails the run
};

/// Seconds between periodic checkpoints: `every_s`, extended so that saving takes at most 5 % of the time.
/// `adaptive` shortens it until saving takes 1 %, for runs in which no survivor can save.
[[nodiscard]] double checkpoint_interval_s(double every_s, double save_s, bool adaptive);

class Checkpointer {
 public:
  /// Non-owning references to the run's components.
  struct Subject {
    const Config& config;
    const std::string& directory;
    RunLog& log;
    comm::Control& control;  ///< for exclusive use
    Stream& compute;
    StepEngine& engine;
    Progress& at;
    const StateMap& constants;  ///< stored in every checkpoint of this run
    std::int64_t parameters;
    bool survivors_save;
  };
  explicit Checkpointer(const Subject& run);

  /// True on rank 0 once checkpoint_interval_s() has passed since the newest checkpoint.
  [[nodiscard]] bool due() const;
  /// Counts work before a periodic save, such as averaging the replicas, towards its cost.
  void prepared_in(double seconds) noexcept { prepare_s_ = std::max(prepare_s_, seconds); }
  /// Collective; no step may be in flight. Waits for the previous write, then starts saving the last
  /// completed step unless it is already saved. The final save blocks and throws on failure; other failures
  /// are logged by finish_writing(), and training continues.
  void save(SaveReason occasion) { save_timed(occasion, !background_); }
  /// save() and finish_writing(), which together need no copy of the model.
  void save_and_wait(SaveReason occasion) { save_timed(occasion, true); }
  /// Blocks until the write started by save() has completed or failed.
  void finish_writing();
  /// Non-blocking finish_writing(): does nothing while the write is in progress.
  void look();
  /// Call after finish_writing(). Adds the evaluation result to this step's checkpoint, if there is one.
  void add_evaluation();
  /// Saves from this rank alone after an error that left the weights intact. There must be no per-rank state.
  /// Returns false if the write fails.
  [[nodiscard]] bool save_alone() noexcept;
  /// Looks for the checkpoint of another rank's save_alone(), which may be one step ahead.
  void find_rescued() noexcept;
  /// Called on rank 0 from another thread while steps run. Saves the model as of the last update and returns
  /// the resulting kept_text(). `at`: the run's progress when those steps started.
  [[nodiscard]] std::string save_concurrently(Progress at) noexcept;
  /// Describes the newest checkpoint (path, steps and age) for a message.
  [[nodiscard]] std::string kept_text() const { return kept_text(run_.at); }
  /// Duration of the longest save in seconds; 0 before the first.
  [[nodiscard]] double save_s() const noexcept { return save_s_; }
  /// save_s(), or before the first save an estimate from the size of the model.
  [[nodiscard]] double expected_save_s() const noexcept;
  /// Total seconds for which save() and finish_writing() blocked the caller.
  [[nodiscard]] double blocked_s() const noexcept { return blocked_s_; }

 private:
  using Clock = std::chrono::steady_clock;
  [[nodiscard]] std::string kept_text(const Progress& at) const;
  /// A background write in progress.
  struct Writing {
    std::int64_t step = 0;
    std::shared_future<double> seconds;
  };
  /// Gathers the complete checkpoint if `alone`, otherwise this rank's shard. `spare`: see StateMap.
  [[nodiscard]] Checkpoint gather(const Progress& at, bool guard, bool alone, StateMap shared_map = {}) const;
  [[nodiscard]] KeepRule rule(const Progress& at) const;
  void write_alone(const Progress& at, const Checkpoint& checkpoint) const;
  [[nodiscard]] std::int64_t newest() const;
  void begin(bool guard, bool waits);
  void save_timed(SaveReason occasion, bool waits);
  void save_now(SaveReason occasion, bool waits);
  void await_writing();
  void close(std::int64_t step, double seconds);
  [[nodiscard]] double write(const Progress& at, const Checkpoint& checkpoint) const;

  Subject run_;
  double every_s_;
  bool adaptive_;
  bool background_;
  double save_s_ = 0, prepare_s_ = 0;
  double blocked_s_ = 0;
  mutable std::mutex lock_;  ///< protects the state that save_concurrently() reads
  std::optional<Writing> writing_;
  std::int64_t newest_ = -1;
  StateMap::Entries spare_;  ///< reused buffers; owned by the writer thread while it runs
  Clock::time_point last_ = Clock::now();
};

}  // namespace lockstep::trainer
