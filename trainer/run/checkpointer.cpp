#include "trainer/run/checkpointer.h"

#include <spdlog/fmt/fmt.h>
#include <sys/resource.h>

#include <algorithm>
#include <filesystem>
#include <utility>

#include "core/hash.h"
#include "core/system/host_clock.h"
#include "core/system/log.h"
#include "job/files/manifest.h"

namespace lockstep::trainer {

namespace {

/// Added to the writer thread's nice value: on a busy machine it gets a tenth of a training thread's time.
constexpr int kWriterNiceness = 10;

/// Lets optimizer updates continue once the model has been copied, or the copy has failed.
class Held {
 public:
  explicit Held(StepEngine& engine) : engine_(engine) {}
  ~Held() { engine_.release_updates(); }
  Held(const Held&) = delete;
  Held& operator=(const Held&) = delete;

 private:
  StepEngine& engine_;
};

double seconds_since(std::chrono::steady_clock::time_point start) {
  return std::chrono::duration<double>(std::chrono::steady_clock::now() - start).count();
}

/// How long ago a checkpoint was written, possibly by an earlier process.
std::string age_text(const std::string& place) {
  std::error_code unknown;
  const auto written = std::filesystem::last_write_time(place + "/manifest.json", unknown);
  if (unknown) return "of unknown age";
  const auto age = std::filesystem::file_time_type::clock::now() - written;
  return duration_text(std::max(0.0, std::chrono::duration<double>(age).count())) + " old";
}

/// What a run loses when all ranks resume from this rank's replica after `step` steps.
std::string lost_text(const RunContext& run, std::int64_t step, SavedAlone when) {
  const StepEngine& engine = *run.engine;
  const SyncTraits& rule = engine.traits();
  const bool exchanged = when == SavedAlone::at_exchange;
  const bool servers = rule.asynchronous || std::ranges::count(rule.transfers, SyncTransfer::Route::owners,
                                                               &SyncTransfer::route) > 0;
  if (exchanged && !servers && !engine.out_of_sync() && !engine.compression().any())
    return fmt::format("rank {} saved step {} alone, the last exchange, when all replicas were equal",
                       run.control.rank(), step);
  std::string text = fmt::format(
      "rank {} saved step {} alone, so a run that resumes from it is no longer bitwise identical to an "
      "uninterrupted one",
      run.control.rank(), step);
  const char* separator = ": ";
  const auto add = [&](bool applies, const std::string& loss) {
    if (applies) text += std::exchange(separator, "; ") + loss;
  };
  add(rule.local(), exchanged ? "all ranks continue from its replica and optimizer state of the last exchange"
                              : "all ranks continue from its replica");
  add(rule.local() && !rule.asynchronous && !exchanged,
      "the updates of other replicas that it had not received are dropped, and their samples are not "
      "repeated");
  add(rule.asynchronous,
      "the updates in flight or in reserve (at most two per group) are dropped, and their samples are "
      "skipped");
  add(servers, "the parameter servers restart from that replica, without their momentum");
  add(engine.delay() > 0 && step > rule.warmup_steps,
      fmt::format(
          "the gradients in flight (up to {} step(s)) are dropped, and their samples are not repeated",
          engine.delay()));
  add(engine.compression().options().any(), "compression residuals restart at zero");
  add(when != SavedAlone::after_failure && engine.compression().any(),
      "the compressor's momenta and factors, if any, are reset");
  return text;
}

/// The lost_text() of a checkpoint as the end of a message; empty if it has none.
std::string lost_suffix(const StateMap& state) {
  const StateReader shared(state);
  return shared.has(kLostKey) ? "; " + shared.text(kLostKey) : "";
}

}  // namespace

double checkpoint_interval_s(double every_s, double save_s, bool adaptive) {
  constexpr double kMostShare = 0.05, kAdaptiveShare = 0.01;
  constexpr double kShortest_s = 30;  // about the cost of a restart
  if (adaptive) every_s = std::min(every_s, std::max(kShortest_s, save_s / kAdaptiveShare));
  return std::max(every_s, save_s / kMostShare);
}

Checkpointer::Checkpointer(RunContext& run)
    : run_(run),
      every_s_(60 * run.config.section("checkpoint").real("every_minutes")),
      adaptive_(run.control.size() > 1 && !run.survivors_save() &&
                !run.config.section("checkpoint").given("every_minutes")),
      background_(run.config.section("checkpoint").boolean("background")),
      last_exchange_(
          run.survivors_save() && !run.engine->keeps_one_model() ? run.engine->exchange_interval() : 0,
          run.replica.store().all_parameters().canonical_count(), now_s) {}

bool Checkpointer::due() const {
  return run_.control.rank() == 0 && every_s_ > 0 && !writing_ &&
         seconds_since(last_) >= checkpoint_interval_s(every_s_, prepare_s_ + save_s_, adaptive_);
}

/// An optimizer keeps up to two moments per parameter, and shared disks write 100 MB/s.
double Checkpointer::expected_save_s() const noexcept {
  constexpr double kBytes = 12, kBytesPerSecond = 100e6;
  if (save_s_ > 0) return save_s_;
  const auto parameters = static_cast<double>(run_.replica.store().all_parameters().canonical_count());
  return parameters * kBytes / kBytesPerSecond;
}

KeepRule Checkpointer::keep_rule(const Progress& at) const {
  const Options& settings = run_.config.section("checkpoint");
  KeepRule keep{settings.integer("keep"), std::nullopt};
  if (settings.boolean("best")) keep.best = at.best_step;
  return keep;
}

void Checkpointer::add_run_state(const Progress& at, Checkpoint& checkpoint) const {
  StateWriter shared(checkpoint.shared);
  shared.all_of(run_.constants);
  StateWriter progress = shared.scope("progress");
  at.save(progress);
}

Checkpoint Checkpointer::gather(const Progress& at, bool periodic, StateMap shared_map) const {
  Checkpoint checkpoint{.step = at.done,
                        .fingerprint = hash_text(run_.config.fingerprint()),
                        .shared = std::move(shared_map),
                        .periodic = periodic};
  StateWriter own(checkpoint.mine), shared(checkpoint.shared);
  run_.engine->save_own(own);
  if (run_.control.rank() != 0) return checkpoint;
  run_.engine->save(shared);
  add_run_state(at, checkpoint);
  return checkpoint;
}

Checkpoint Checkpointer::gather_alone(const Progress& at, SavedAlone when, StateMap::Entries spare) const {
  StepEngine& engine = *run_.engine;
  const bool failed = when == SavedAlone::after_failure;
  Checkpoint checkpoint{.step = at.done,
                        .fingerprint = hash_text(run_.config.fingerprint()),
                        .shared = {.spare = std::move(spare), .borrows = failed},
                        .periodic = true};
  StateWriter shared(checkpoint.shared);
  if (engine.saves_exactly()) {
    engine.save(shared);
  } else {
    checkpoint.step = engine.save_alone(shared);
    // The compressor changes its state during the backward pass, and save_alone() would disturb later steps.
    StateWriter compression(checkpoint.mine, "compression");
    if (failed) engine.compression().save_alone(compression);
    shared.text(kLostKey, lost_text(run_, checkpoint.step, when));
  }
  add_run_state(at, checkpoint);
  shared.scope("progress").integer("rescued", 1);
  return checkpoint;
}

double Checkpointer::write(const Progress& at, const Checkpoint& checkpoint) const {
  const auto start = Clock::now();
  static_cast<void>(save_checkpoint(run_.options.run_directory, checkpoint, keep_rule(at),
                                    run_.checkpoint_control, run_.disks));
  return seconds_since(start);
}

/// Without per-rank state, only the update changes what is saved, so the copy can overlap the next step.
void Checkpointer::start_writing(bool periodic, bool waits) {
  const bool held =
      !waits && run_.control.rank() == 0 && run_.engine->saves_exactly() && run_.engine->hold_updates();
  Checkpoint checkpoint;
  if (!held)
    checkpoint = gather(run_.progress, periodic,
                        waits ? StateMap{.borrows = true} : StateMap{.spare = std::move(spare_)});
  auto work = [this, at = run_.progress, periodic, held, checkpoint = std::move(checkpoint)]() mutable {
    if (held) {
      const Held until_copied(*run_.engine);
      checkpoint = gather(at, periodic, {.spare = std::move(spare_)});
    }
    ::setpriority(PRIO_PROCESS, 0, ::getpriority(PRIO_PROCESS, 0) + kWriterNiceness);  // Linux: per thread
    const double seconds = write(at, checkpoint);
    if (!checkpoint.shared.borrows) spare_ = std::move(checkpoint.shared.entries);
    return seconds;
  };
  const std::lock_guard lock(mutex_);
  writing_ = {run_.progress.done, std::async(std::launch::async, std::move(work)).share()};
}

void Checkpointer::record_saved(std::int64_t step, double seconds) {
  run_.progress.saved = step;
  save_s_ = std::max(save_s_, seconds);
  run_.log->checkpoint(step, checkpoint_name(step), seconds);
  const std::lock_guard lock(mutex_);
  newest_ = step;
}

void Checkpointer::finish_writing() {
  const auto start = Clock::now();
  await_writing();
  blocked_s_ += seconds_since(start);
}

void Checkpointer::await_writing() {
  if (!writing_) return;
  const Writing written = *writing_;
  try {
    record_saved(written.step, written.seconds.get());
  } catch (const Error& error) {
    if (error.fault() != Fault::checkpoint) throw;
    run_.log->note("cannot save the checkpoint of step " + std::to_string(written.step) +
                   ", training continues: " + error.what() + "; " + newest_text());
  }
  const std::lock_guard lock(mutex_);
  writing_.reset();
  last_ = Clock::now();
}

void Checkpointer::poll() {
  if (writing_ && writing_->seconds.wait_for(std::chrono::seconds(0)) == std::future_status::ready)
    finish_writing();
}

void Checkpointer::save_timed(SaveReason reason, bool waits) {
  const auto start = Clock::now();
  save_now(reason, waits);
  blocked_s_ += seconds_since(start);
}

void Checkpointer::save_now(SaveReason reason, bool waits) {
  await_writing();
  if (run_.progress.done == 0) return;  // the initial weights need no checkpoint
  if (run_.progress.saved == run_.progress.done) {
    if (reason != SaveReason::periodic && run_.control.rank() == 0)
      keep_checkpoint(run_.options.run_directory, run_.progress.done, keep_rule(run_.progress));
    return;
  }
  run_.compute->synchronize();
  if (reason == SaveReason::last)
    return record_saved(run_.progress.done,
                        write(run_.progress, gather(run_.progress, false, {.borrows = true})));
  start_writing(reason == SaveReason::periodic, waits);
  if (waits) await_writing();
}

void Checkpointer::add_evaluation() {
  if (run_.progress.saved != run_.progress.done || run_.control.rank() != 0) return;
  StateMap later;
  StateWriter progress = StateWriter(later).scope("progress");
  run_.progress.save(progress);
  try {
    add_to_checkpoint(run_.options.run_directory, run_.progress.saved, later);
  } catch (const std::exception& error) {  // a run that resumes from it evaluates again
    log::warn("{}", error.what());
  }
}

void Checkpointer::write_alone(const Progress& at, const Checkpoint& checkpoint) const {
  static_cast<void>(save_checkpoint_alone(run_.options.run_directory, checkpoint, keep_rule(at),
                                          run_.control.rank(), run_.control.size()));
}

void Checkpointer::after_step(double seconds) {
  last_exchange_.after_step(seconds);
  const int trainers = run_.control.size() - run_.engine->traits().server_ranks;
  if (!keeps_exchange(run_.progress.done) || run_.control.rank() >= trainers) return;
  last_exchange_.keep([&](StateMap::Entries spare) {
    run_.compute->synchronize();
    return gather_alone(run_.progress, SavedAlone::at_exchange, std::move(spare));
  });
}

/// Returns false if the current replica must be saved instead.
bool Checkpointer::return_to_exchange() {
  Progress& progress = run_.progress;
  const std::optional<Checkpoint>& copy = last_exchange_.copy();
  const std::int64_t step = std::max(progress.saved, copy ? copy->step : 0);
  if (!last_exchange_.is_worth_returning(step, progress.done)) return false;
  if (!copy || step == progress.saved) return true;
  write_alone(progress, *copy);
  progress.saved = step;
  lost_ = lost_suffix(copy->shared);
  return true;
}

bool Checkpointer::save_alone() noexcept {
  Progress& progress = run_.progress;
  const auto is_new = [&](std::int64_t step) { return step > std::max<std::int64_t>(progress.saved, 0); };
  if (run_.engine->saves_exactly() && !is_new(progress.done)) return true;
  try {
    if (return_to_exchange()) return true;
    const Checkpoint checkpoint = gather_alone(progress, SavedAlone::after_failure);
    if (!is_new(checkpoint.step)) return true;
    write_alone(progress, checkpoint);
    progress.saved = progress.done = checkpoint.step;
    lost_ = lost_suffix(checkpoint.shared);
    return true;
  } catch (const std::exception& error) {
    log::warn("cannot save the checkpoint of step {}: {}", progress.done, error.what());
    return false;
  }
}

void Checkpointer::find_rescued() noexcept {
  try {
    const std::int64_t before = run_.progress.saved;
    run_.progress.saved =
        newest_step(checkpoints_of(run_.options.run_directory)).value_or(run_.progress.saved);
    run_.progress.done = std::max(run_.progress.done, run_.progress.saved);
    if (run_.progress.saved == before || run_.engine->saves_exactly()) return;
    const std::string place = run_.options.run_directory + "/" + checkpoint_name(run_.progress.saved);
    lost_ = lost_suffix(read_state_file(place + "/" + kSharedFile,
                                        [](const std::string& key, Dtype) { return key == kLostKey; }));
  } catch (const std::exception& error) {
    log::warn("cannot find the latest checkpoint: {}", error.what());
  }
}

/// Waits for a write in progress, and returns the step of the newest checkpoint.
std::int64_t Checkpointer::newest() const {
  std::unique_lock lock(mutex_);
  const std::optional<Writing> begun = writing_;
  const std::int64_t before = newest_;
  lock.unlock();
  try {
    if (begun) static_cast<void>(begun->seconds.get());
    return begun ? begun->step : before;
  } catch (const std::exception&) {  // finish_writing() reports it
    return before;
  }
}

std::string Checkpointer::save_concurrently(Progress at) noexcept {
  constexpr std::chrono::milliseconds kPatience{500};
  try {
    at.saved = std::max(at.saved, newest());
    Checkpoint checkpoint;
    const bool newer =
        run_.survivors_save() && run_.engine->between_updates(kPatience, [&](std::int64_t done) {
          at.done = done;
          if (done > at.saved || run_.engine->traits().asynchronous)
            checkpoint = gather_alone(at, SavedAlone::during_steps);
        });
    if (newer && checkpoint.step > std::max<std::int64_t>(at.saved, 0)) {
      write_alone(at, checkpoint);
      at.saved = at.done = checkpoint.step;
    }
  } catch (const std::exception& error) {
    log::warn("cannot save the checkpoint of step {}: {}", at.done, error.what());
  }
  return newest_text(at, "");
}

std::string Checkpointer::stopped_text() const {
  const bool is_job = std::getenv("LOCKSTEP_RELAUNCH") != nullptr && std::getenv("SLURM_JOB_ID") != nullptr;
  return newest_text(run_.progress, is_job ? "" : kResume) + lost_;
}

std::string Checkpointer::text_after(const Error& error) const {
  const Fault fault = error.fault();
  if (fault != Fault::config && fault != Fault::data && fault != Fault::diverged) return newest_text();
  std::string how = fault == Fault::data ? ": once the data is correct, continue from it with --resume"
                                         : ": correct the error before you resume";
  if (error.hint().contains("new run")) how.clear();
  return newest_text(run_.progress, how) + lost_;
}

std::string Checkpointer::newest_text(const Progress& at, const std::string& how) const {
  // Between the barriers of asynchronous groups, only rank 0 counts steps.
  const bool counted = !run_.engine->traits().asynchronous || at.next == at.done;
  if (counted && at.done == 0)
    return std::string("no step was completed") +
           (how == kResume ? ": --resume starts from the beginning" : "");
  if (at.saved < 0) return "no checkpoint was written yet";
  const std::string place = run_.options.run_directory + "/" + checkpoint_name(at.saved);
  if (!counted) return "the newest checkpoint is " + place + ", " + age_text(place) + how;
  if (at.saved == at.done) {
    return place + " contains " +
           (at.done == 1 ? "the only completed step"
                         : "all " + std::to_string(at.done) + " completed steps") +
           how;
  }
  return "the newest checkpoint is " + place + ", " + std::to_string(at.done - at.saved) +
         " step(s) behind and " + age_text(place) + how;
}

}  // namespace lockstep::trainer
