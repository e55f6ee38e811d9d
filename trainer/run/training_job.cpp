#include "trainer/run/training_job.h"

#include <cstdio>
#include <filesystem>
#include <random>
#include <utility>

#include "comm/flight_records.h"
#include "comm/transport/rank_loss.h"
#include "core/device/backends.h"
#include "core/system/exit_codes.h"
#include "core/system/log.h"
#include "job/files/disk_space.h"
#include "job/files/rescue_token.h"
#include "job/files/run_file_names.h"
#include "job/report/outcome_file.h"
#include "job/report/run_files.h"
#include "job/settings/network.h"
#include "trainer/metric/target.h"
#include "trainer/report/sinks.h"
#include "trainer/run/diagnose.h"
#include "trainer/run/run_context.h"
#include "trainer/setup/duration.h"
#include "trainer/setup/input_paths.h"
#include "trainer/setup/replay.h"
#include "trainer/setup/synchronisation.h"

namespace lockstep::trainer {

namespace {

std::int64_t bytes_in_directory(const std::string& directory) {
  std::uintmax_t bytes = 0;
  std::error_code failure;
  for (std::filesystem::directory_iterator entry(directory, failure), end; entry != end;
       entry.increment(failure))
    if (const std::uintmax_t size = entry->file_size(failure); !failure) bytes += size;
  return static_cast<std::int64_t>(bytes);
}

/// The loop logs each step and evaluation before it saves them, so this is where a lost lock ends the run.
class JobLog final : public RunLog {
 public:
  JobLog(std::unique_ptr<RunLog> log, const JobOptions& options, const std::atomic<bool>& lock_lost, int rank)
      : log_(std::move(log)), options_(options), lock_lost_(lock_lost), rank_(rank) {}

  void start(const RunFacts& facts) override { locked().start(facts); }
  void step(const StepRecord& record) override {
    options_.after_step(record.result.step + 1);
    locked().step(record);
  }
  void evaluation(std::int64_t step, const Evaluation& evaluation, bool best) override {
    locked().evaluation(step, evaluation, best);
  }
  void statistic(std::int64_t step, const std::string& event, const NamedValues& values) override {
    locked().statistic(step, event, values);
  }
  void checkpoint(std::int64_t step, const std::string& path, double seconds) override {
    locked().checkpoint(step, path, seconds);
    if (rank_ != 0) return;
    const std::string place = options_.training.run_directory + "/" + path;
    if (checkpoint_bytes_ == 0)
      // Measured only once, because a checkpoint has a file per rank.
      checkpoint_bytes_ = bytes_in_directory(place);
    if (const std::string warning = disk_.after_save(place, checkpoint_bytes_); !warning.empty())
      note("warning: " + warning);
  }
  void note(std::string_view sentence) override { locked().note(sentence); }
  void finish(const RunEnd& end) override { locked().finish(end); }

 private:
  RunLog& locked() {
    if (lock_lost_) throw Error(Fault::busy, "another job has taken over the run directory");
    return *log_;
  }

  std::unique_ptr<RunLog> log_;
  const JobOptions& options_;
  const std::atomic<bool>& lock_lost_;
  int rank_;
  DiskForecast disk_;
  std::int64_t checkpoint_bytes_ = 0;
};

}  // namespace

TrainingJob::TrainingJob(JobOptions options)
    : options_(std::move(options)), lock_({.on_loss = [this] {
        lock_lost_ = true;
        options_.on_lock_loss();
      }}) {
  TrainingOptions& training = options_.training;
  training.status = &status_;
  // Without the lock, stop requests are ignored: they would write a checkpoint into another job's run.
  training.asked_to_stop = [this, asked = training.asked_to_stop] {
    if (!asked || lock_lost_) return std::string();
    const std::string reason = asked();
    return reason.empty() && usage_ && usage_->wants_stop() ? kMemoryStopReason : reason;
  };
}

void TrainingJob::start_monitor(const Config& config, comm::Control& control) {
  const auto warn = [rank = control.rank()](const std::string& text) {
    log::warn("{}", text);  // only the log of rank 0 reaches the terminal
    if (rank != 0) std::fprintf(stderr, "lockstep: warning: %s\n", text.c_str());
  };
  const Options settings = config.section("run");
  usage_.emplace(control, UsageOptions{settings.real("memory_gib"), settings.boolean("memory_stop"), warn});
  options_.after_step = [this, after_step = options_.after_step](std::int64_t done) {
    usage_->set_progress(done, StopSaves::current_step);
    after_step(done);
  };
}

void TrainingJob::mark_running(const std::string& locked) const {
  remove_rescue_tokens(locked);
  open_outcome(locked, launch_);
}

/// A resumed run locks its directory before setup, which can take minutes. Empty if it does not exist yet.
std::string TrainingJob::lock_existing(comm::Control& control) {
  std::error_code unknown;
  const bool found = control.rank() == 0 && std::filesystem::is_directory(options_.directory, unknown);
  if (found) {
    lock_.take(options_.directory);
    mark_running(options_.directory);
  }
  return control.broadcast(found ? options_.directory : "");
}

std::string TrainingJob::create_directory(const Config& config, comm::Control& control) {
  std::string created;
  if (control.rank() == 0) {
    created = make_run_directory(options_.directory, options_.name, options_.training.resume,
                                 stored_config_text(config), &lock_);
    mark_running(created);
  }
  return control.broadcast(created);
}

/// For rank 0: the steps of a run that is complete or has reached its target, or else -1. Such a run keeps
/// its summary, so a chain of jobs can resume it any number of times.
std::int64_t TrainingJob::finished_after(const RunContext& run) const {
  const Config& config = run.config;
  const BatchPlan& plan = run.plan;
  const bool own_batches = run.workload->training_data().spec().own_batch > 0;
  const std::string target = Target(config).text();
  const RunSummary summary = summary_when_done(directory());
  const std::int64_t done = summary.steps;
  const bool reached =
      !target.empty() && summary.target && summary.target->reached && summary.target->until == target;
  if (done < 0 || (done < plan.steps && !reached)) return -1;
  write_outcome(directory(), {.status = "done", .exit_code = 0}, {});
  if (options_.quiet) return done;
  if (const std::string unseen = unseen_text(config, directory(), plan);
      !reached && !own_batches && !unseen.empty())
    std::printf("note     %s\n", unseen.c_str());
  std::printf("the run in %s is already done after %lld steps%s: nothing to do\n", directory().c_str(),
              static_cast<long long>(done), reached ? (" and reached " + target).c_str() : "");
  return done;
}

std::unique_ptr<RunLog> TrainingJob::open_log(const Config& config, int rank,
                                              std::chrono::system_clock::time_point data_opened) const {
  log::configure(
      {.rank = rank, .file = directory() + "/" + rank_log_name(rank), .terminal = !options_.quiet});
  comm::enable_flight_records(directory());
  if (rank != 0) return make_silent_log();
  const Options settings = config.section("run");
  const std::int64_t every = settings.integer("log_every");
  return with_sinks(make_run_log(directory(), every, options_.quiet), settings.texts("sinks"),
                    {.directory = directory(), .log_every = every, .data_opened = data_opened});
}

FailureHooks TrainingJob::failure_hooks(comm::World& world) {
  const auto hand_over = [this, &world] {
    record_failure(world);
    comm::announce_failure(world);
  };
  return {.record = [this, &world] { record_failure(world); },
          .hand_over = hand_over,
          .peer_lost = [&world] { return !comm::lost_host(world).empty(); }};
}

Outcome TrainingJob::stop_before_start(const std::string& reason, int rank) const {
  Outcome outcome{.exit_code = kStoppedExitCode, .reason = reason, .end = {.status = "stopped"}};
  if (rank != 0) return outcome;
  if (!directory().empty()) {
    const RunOutcome before = read_outcome(directory());
    write_outcome(directory(), {.status = "stopped", .exit_code = kStoppedExitCode, .reason = reason},
                  {before.step, before.checkpoint, before.save_s});
  }
  if (!options_.quiet) std::printf("stopped before the first step: %s\n", reason.c_str());
  return outcome;
}

Outcome TrainingJob::run(const Config& given, comm::World& world, std::unique_ptr<Workload> workload) {
  comm::Control control(host_collectives(given, world));
  require_same_settings(given, control);
  launch_ = control.broadcast(std::to_string(std::random_device()()));
  if (options_.monitors_usage) start_monitor(given, control);
  if (world.size() > 1) options_.training.failure = failure_hooks(world);
  if (options_.training.resume) options_.training.run_directory = lock_existing(control);
  const Config config =
      with_site_groups(with_replayed_choices(given, directory(), control), directory(), control);
  const auto data_opened = std::chrono::system_clock::now();
  if (const std::string reason = workload->survey(control, directory(), options_.training.asked_to_stop);
      !reason.empty())
    return stop_before_start(reason, world.rank());
  RunContext context(config, world, std::move(workload), directory());
  options_.after_setup();
  if (lock_lost_) throw Error(Fault::busy, "another job has taken over the run directory");
  if (!directory().empty()) {
    const std::int64_t own = world.rank() == 0 ? finished_after(context) : -1;
    const auto steps = static_cast<std::int64_t>(control.maximum(static_cast<double>(own)));
    if (steps >= 0) return {.end = {.status = "done", .steps = steps}};
  }
  options_.training.run_directory = create_directory(config, control);
  JobLog log(open_log(config, world.rank(), data_opened), options_, lock_lost_, world.rank());
  if (usage_) {
    const Device device = context.replica.device();
    usage_->share_gpu(device.kind == DeviceKind::cpu ? "" : backend_of(device).identity(device), control);
    usage_->record_in(directory(), control);
  }
  for (const std::string& note : config.notes()) log.note(note);
  const Outcome outcome = train(context, log, options_.training);
  if (world.rank() == 0)
    write_outcome(directory(),
                  {.status = outcome.end.status, .exit_code = outcome.exit_code, .reason = outcome.reason},
                  status_);
  if (!usage_) return outcome;
  const std::string limit = config.section("run").text("time_limit");
  const JobEnd end{outcome.exit_code == 0, limit.empty() ? 0 : duration_s(limit, "run.time_limit")};
  for (const auto& [label, text] : usage_->finish(control, end, outcome.reason))
    std::printf("%-8s %s\n", label.c_str(), text.c_str());
  return outcome;
}

bool TrainingJob::record_failure(comm::World& world) noexcept {
  if (lock_lost_ || write_failure(directory(), status_, launch_, comm::lost_host(world)))
    failed_first_ = true;
  return failed_first_;
}

}  // namespace lockstep::trainer
