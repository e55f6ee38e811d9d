// What a run keeps of itself: when a checkpoint is due, what goes into it, and what is said of it.
// Checkpoints that settings ask for are written at their steps. Guards bridge the time between: one before
// every evaluation, and one when rank 0's clock says so.
//
// Training does not wait for the disk: a thread writes a copy of the state. On the host that thread makes the
// copy too, while the next step runs up to its update.
#pragma once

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
enum class Occasion : std::uint8_t {
  guard,  ///< nobody asked for it
  asked,  ///< a setting did
  last,   ///< the run ends: if it cannot be written, that is the run's error
};

class Saver {
 public:
  /// What it looks at, lent by the run.
  struct Subject {
    const Config& config;
    const std::string& directory;
    RunLog& log;
    comm::Control& control;  ///< nobody else's
    Stream& compute;
    StepEngine& engine;
    Progress& at;
    const StateMap& constants;  ///< what every checkpoint of this run states
  };
  explicit Saver(const Subject& run);

  /// True on rank 0 when `checkpoint.every_minutes` have passed since the newest checkpoint. Saving takes a
  /// twentieth of the time at most: where it takes longer, the interval is stretched.
  [[nodiscard]] bool due() const;
  /// Collective; nothing is in flight. Begins to save the model after the step that is done, once, when what
  /// it began before is written. The last one blocks and throws when it cannot be written; of the others
  /// finish_writing() says so, and the run goes on.
  void save(Occasion occasion);
  /// Blocks until what save() began is on the disk or has failed.
  void finish_writing();
  /// The same if that is so by now.
  void look();
  /// After finish_writing(). Adds to the checkpoint of this step, if there is one, what an evaluation found.
  void add_evaluation();
  /// By this rank alone, after an error that left the weights whole. Does nothing where ranks know different
  /// things (compression, a sharded optimizer), or when the disk does not take it.
  void save_alone() noexcept;
  /// On rank 0, by another thread while steps run: saves the model as it was after the last update. Returns
  /// what is kept then. `at`: the progress of the run when they began to run.
  [[nodiscard]] std::string save_meanwhile(Progress at) noexcept;
  /// What is kept, where, and how old it is, for a message.
  [[nodiscard]] std::string kept_text() const { return kept_text(run_.at); }
  /// Seconds that the longest save took; 0: none was written yet.
  [[nodiscard]] double save_s() const noexcept { return save_s_; }
  /// Seconds that save() and finish_writing() have taken of the caller.
  [[nodiscard]] double blocked_s() const noexcept { return blocked_s_; }

 private:
  using Clock = std::chrono::steady_clock;
  [[nodiscard]] std::string kept_text(const Progress& at) const;
  /// What a thread writes.
  struct Writing {
    std::int64_t step = 0;
    std::shared_future<double> seconds;
  };
  /// `alone`: all that a checkpoint holds; else this rank's part of it. `spare`: see StateMap.
  [[nodiscard]] Checkpoint gather(const Progress& at, bool guard, bool alone,
                                  StateMap::Entries spare = {}) const;
  [[nodiscard]] KeepRule rule(const Progress& at) const;
  void write_alone(const Progress& at, const Checkpoint& checkpoint) const;
  [[nodiscard]] std::int64_t newest() const;
  void begin(bool guard);
  void save_now(Occasion occasion);
  void await_writing();
  void close(std::int64_t step, double seconds);
  [[nodiscard]] double write(const Progress& at, const Checkpoint& checkpoint) const;

  Subject run_;
  double every_s_;
  bool background_;
  double save_s_ = 0;
  double blocked_s_ = 0;
  mutable std::mutex lock_;  ///< of what save_meanwhile() looks at
  std::optional<Writing> writing_;
  std::int64_t newest_ = -1;
  StateMap::Entries spare_;  ///< of the last checkpoint; the writing thread's while there is one
  Clock::time_point last_ = Clock::now();
};

}  // namespace lockstep::trainer
