// Writes the checkpoints that the loop in training.cpp asks for, and keeps the timer for periodic ones.
// Scheduled checkpoints are kept. Periodic ones only limit what a crash can cost, and are deleted when a
// newer checkpoint exists.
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
#include "trainer/run/last_exchange.h"
#include "trainer/run/run_context.h"

namespace lockstep::trainer {

/// Why a checkpoint is written.
enum class SaveReason : std::uint8_t {
  periodic,   ///< by the timer, before an evaluation, or after an error
  scheduled,  ///< by checkpoint.every_steps or checkpoint.best
  last,       ///< a write error fails the run
};

/// When a rank gathers a checkpoint without the others.
enum class SavedAlone : std::uint8_t { after_failure, during_steps, at_exchange };

/// Seconds between periodic checkpoints: `every_s`, extended so that saving takes at most 5 % of the time.
/// `adaptive` shortens it until saving takes 1 %, for runs in which no survivor can save.
[[nodiscard]] double checkpoint_interval_s(double every_s, double save_s, bool adaptive);

class Checkpointer {
 public:
  explicit Checkpointer(RunContext& run);

  /// True on rank 0 once checkpoint_interval_s() has passed since the newest checkpoint.
  [[nodiscard]] bool due() const;
  /// Counts work before a periodic save, such as averaging the replicas, towards its cost.
  void prepared_in(double seconds) noexcept { prepare_s_ = std::max(prepare_s_, seconds); }
  /// Collective; no step may be in flight. Waits for the previous write, then starts saving the last
  /// completed step unless it is already saved. The final save blocks and throws on failure; other write
  /// errors are logged by finish_writing(), and training continues.
  void save(SaveReason reason) { save_timed(reason, !background_); }
  /// save() and finish_writing(), which together need no copy of the model.
  void save_and_wait(SaveReason reason) { save_timed(reason, true); }
  /// Blocks until the write started by save() has completed or failed.
  void finish_writing();
  /// Non-blocking finish_writing(): does nothing while the write is in progress.
  void poll();
  /// Call after finish_writing(). Adds the evaluation result to this step's checkpoint, if there is one.
  void add_evaluation();
  /// Whether the first `steps` steps end with an exchange to which a survivor may return (last_exchange.h).
  [[nodiscard]] bool keeps_exchange(std::int64_t steps) const { return last_exchange_.is_after(steps); }
  /// Call after each step, which took `seconds`. After such an exchange, no other step may be in flight.
  void after_step(double seconds);
  /// Call before the replicas are averaged for a checkpoint.
  void discard_exchange() { last_exchange_.discard(); }
  /// Saves from this rank alone after an error that left the weights intact, once the streams are idle. Needs
  /// RunContext::survivors_save(). Returns false if the write fails.
  [[nodiscard]] bool save_alone() noexcept;
  /// Looks for the checkpoint of another rank's save_alone(), which may be ahead of this rank.
  void find_rescued() noexcept;
  /// Called on rank 0 from another thread while steps run. Saves the model as of the last update and returns
  /// the resulting newest_text(). `at`: the run's progress when those steps started.
  [[nodiscard]] std::string save_concurrently(Progress at) noexcept;
  /// Describes the newest checkpoint (path, steps, age, and what a rescue has lost) for a message.
  [[nodiscard]] std::string newest_text() const { return newest_text(run_.progress) + lost_; }
  /// The same after a stop, which a batch job of `lockstep slurm` resumes by itself.
  [[nodiscard]] std::string stopped_text() const;
  /// Likewise, but does not advise --resume if a resumed run would meet the same error.
  [[nodiscard]] std::string text_after(const Error& error) const;
  /// Duration of the longest save in seconds; 0 before the first.
  [[nodiscard]] double save_s() const noexcept { return save_s_; }
  /// save_s(), or before the first save an estimate from the size of the model.
  [[nodiscard]] double expected_save_s() const noexcept;
  /// Total seconds for which save() and finish_writing() blocked the caller.
  [[nodiscard]] double blocked_s() const noexcept { return blocked_s_; }

 private:
  using Clock = std::chrono::steady_clock;
  static constexpr const char* kResume = ": continue from it with --resume";
  [[nodiscard]] std::string newest_text(const Progress& at, const std::string& how = kResume) const;
  /// A background write in progress.
  struct Writing {
    std::int64_t step = 0;
    std::shared_future<double> seconds;
  };
  /// Gathers this rank's part of a collective checkpoint. `shared_map`: see StateMap.
  [[nodiscard]] Checkpoint gather(const Progress& at, bool periodic, StateMap shared_map) const;
  /// Gathers a whole checkpoint from this replica; its step may differ from `at.done`.
  [[nodiscard]] Checkpoint gather_alone(const Progress& at, SavedAlone when,
                                        StateMap::Entries spare = {}) const;
  [[nodiscard]] bool return_to_exchange();
  void add_run_state(const Progress& at, Checkpoint& checkpoint) const;
  [[nodiscard]] KeepRule keep_rule(const Progress& at) const;
  void write_alone(const Progress& at, const Checkpoint& checkpoint) const;
  [[nodiscard]] std::int64_t newest() const;
  void start_writing(bool periodic, bool waits);
  void save_timed(SaveReason reason, bool waits);
  void save_now(SaveReason reason, bool waits);
  void await_writing();
  void record_saved(std::int64_t step, double seconds);
  [[nodiscard]] double write(const Progress& at, const Checkpoint& checkpoint) const;

  RunContext& run_;
  double every_s_;
  bool adaptive_;
  bool background_;
  LastExchange last_exchange_;
  double save_s_ = 0, prepare_s_ = 0;
  double blocked_s_ = 0;
  std::string lost_;          ///< by the checkpoint of a rescue
  mutable std::mutex mutex_;  ///< protects the state that save_concurrently() reads
  std::int64_t newest_ = -1;
  StateMap::Entries spare_;  ///< reused buffers; owned by the writer thread while it runs
  Clock::time_point last_ = Clock::now();
  std::optional<Writing>
      writing_;  ///< last, because its destructor waits for the thread that uses the others
};

}  // namespace lockstep::trainer
