// lockstep_train(). Each call runs in an isolated world and restores the process-wide state that it changes.
#include "include/lockstep/train.h"
#include "core/system/signals.h"

#include <atomic>
#include <cstdio>
#include <filesystem>
#include <optional>

#include "api/call.h"
#include "cli/config_source.h"
#include "comm/flight_records.h"
#include "comm/transport/isolated_world.h"
#include "core/config/config_text.h"
#include "core/system/log.h"
#include "core/system/threads.h"
#include "core/system/usable_cores.h"
#include "job/files/stop_file.h"
#include "job/frontend/abi.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/builtin/generated_data.h"
#include "trainer/builtin/saved_schema.h"
#include "trainer/external/external_workload.h"
#include "trainer/recipe/recipe.h"
#include "trainer/run/time_limit.h"
#include "trainer/run/training_job.h"

namespace lockstep::api {
namespace {

std::string optional_text(const char* text) { return text == nullptr ? "" : text; }

void check_train_options(const lockstep_train_options& options) {
  if (options.config != nullptr && options.config_file != nullptr)
    throw Error(Fault::config, "both config and config_file are set",
                "use overrides to change the file's settings");
  if (options.data != nullptr && options.model == nullptr)
    throw Error(Fault::config, "data is set, but model is NULL",
                "built-in models read the HDF5 files in data.files");
  if (options.resume != 0 && optional_text(options.run_directory).empty())
    throw Error(Fault::config, "resume needs a run directory", "set run_directory");
  if (options.override_count < 0) throw Error(Fault::config, "override_count is negative");
  if (options.override_count > 0) require_argument(options.overrides, "overrides");
  for (std::int64_t i = 0; i < options.override_count; ++i)
    require_argument(options.overrides[i], "an override");
}

Config training_config(const lockstep_train_options& options) {
  Schema schema = trainer::config_schema();
  const bool external = options.model != nullptr, from_file = options.config_file != nullptr;
  if (external) std::ranges::find(schema.kinds, "model", &KindSchema::kind)->fallback = "external";
  // A model that was written for the CPU must not receive device pointers.
  if (external) std::ranges::find(schema.kinds, "device", &KindSchema::kind)->fallback = "cpu";
  const std::string origin = from_file ? options.config_file : "config";
  const std::string yaml = from_file ? read_config_text(origin) : optional_text(options.config);
  const std::vector<std::string> overrides(options.overrides, options.overrides + options.override_count);
  const Config config =
      Config::parse(yaml, origin, trainer::protect_own_data(yaml, origin, overrides), schema);
  const std::string model = config.part_name("model");
  if (external != (model == "external"))
    throw Error(Fault::config,
                "model.name is " + model + ", but " + (external ? "a" : "no") + " model was passed",
                "either pass a lockstep_model, or name a built-in model in the config");
  if (model == "torch")
    throw Error(Fault::config, "lockstep_train() does not support model.name torch", "run `lockstep train`");
  if (!cli::threads_unset(config)) return config;
  const int threads =
      config.section("train").boolean("reproducible") ? 1 : std::min(reserved_cores(), usable_cores());
  return config.with({cli::threads_key(config) + "=" + std::to_string(threads) + " # " + kAutomaticOrigin});
}

/// The logger and the signal handlers belong to the process, so only one instance can exist.
class TrainingCall {
 public:
  TrainingCall() {
    if (active_.exchange(true))
      throw Error(Fault::busy, "lockstep_train() is already running in this process",
                  "wait until it returns");
  }
  TrainingCall(const TrainingCall&) = delete;
  TrainingCall& operator=(const TrainingCall&) = delete;
  ~TrainingCall() {
    job_.reset();
    signals_.reset();
    log::use_default_logger();
    comm::enable_flight_records("");
    set_library_threads(threads_);
    active_ = false;
  }

  /// Collective. Arguments are checked inside the isolated world, since they may be wrong on one rank only.
  int run(comm::World& ranks, const lockstep_train_options* options, lockstep_outcome* outcome) {
    try {
      comm::run_isolated(ranks, [&](comm::World& world) -> std::optional<Error> {
        const int status = guarded([&] {
          require_argument(options, "options");
          if (outcome != nullptr) static_cast<void>(trainer::versioned(*outcome));
          train(world, trainer::versioned(*options));
        });
        if (status == LOCKSTEP_OK) return std::nullopt;
        std::string what = lockstep_error_message();
        if (world.size() > 1 && !what.starts_with("rank "))
          what = fmt::format("rank {} on {}: {}", world.rank(), world.host(), what);
        return Error(static_cast<Fault>(status), what, lockstep_error_hint());
      });
    } catch (const Error&) {
      // Only rank 0 knows if it still has the lock.
      if (job_ && ranks.rank() == 0) job_->record_failure(ranks);
      throw;
    }
    if (outcome != nullptr) report(*outcome);
    return outcome_.exit_code;
  }

 private:
  void train(comm::World& world, const lockstep_train_options& options) {
    if (options.handle_signals != 0) {
      signals_.emplace();
      stop_file_.emplace(world.rank());
    }
    check_train_options(options);
    Config config = training_config(options);
    job_.emplace(job_options(options, config, world.rank()));
    const std::string generated = trainer::generate_missing_data(config, world);
    if (!generated.empty() && options.quiet == 0) std::printf("%s\n", generated.c_str());
    config = trainer::with_initial_normalisation(config, options.resume != 0 ? options.run_directory : "");
    outcome_ = job_->run(config, world,
                         options.model == nullptr ? trainer::workload_of(config)
                                                  : std::make_unique<trainer::ExternalWorkload>(
                                                        config, *options.model, options.data));
  }

  trainer::JobOptions job_options(const lockstep_train_options& options, const Config& config, int rank) {
    const auto stop_reason = [this]() -> std::string {
      if (stop_) return "should_stop()";
      return signals_ ? stop_file_->or_signal(signals_->name()) : "";
    };
    const auto after_step = [this, options](std::int64_t steps) {
      if (!stop_ && options.should_stop != nullptr) stop_ = options.should_stop(options.self, steps) != 0;
    };
    return {.directory = optional_text(options.run_directory),
            .name = options.config_file == nullptr
                        ? config.part_name("model")
                        : std::filesystem::path(options.config_file).stem().string(),
            .training = {.resume = options.resume != 0,
                         .asked_to_stop = stop_reason,
                         .save_urgently = signals_.has_value(),
                         .job_end = trainer::job_end(config.section("run"),
                                                     rank == 0 ? read_slurm_job() : std::nullopt)},
            .quiet = options.quiet != 0,
            .after_step = after_step};
  }

  void report(lockstep_outcome& outcome) const {
    struct Storage {
      std::string directory;
      std::vector<std::pair<std::string, double>> metrics;
      std::vector<const char*> names;
      std::vector<double> values;
    };
    thread_local Storage kept;
    kept = {job_->directory(), outcome_.evaluation.values};
    for (const auto& [name, value] : kept.metrics) {
      kept.names.push_back(name.c_str());
      kept.values.push_back(value);
    }
    const lockstep_outcome whole{outcome.struct_size, outcome_.end.steps, kept.directory.c_str(),
                                 kept.names.data(),   kept.values.data(), std::ssize(kept.values)};
    std::memcpy(&outcome, &whole, std::min(whole.struct_size, sizeof whole));
  }

  static inline std::atomic<bool> active_{false};
  int threads_ = library_threads();
  std::atomic<bool> stop_{false};
  std::optional<SignalWatch> signals_;
  std::optional<trainer::StopFile> stop_file_;
  std::optional<trainer::TrainingJob> job_;
  trainer::Outcome outcome_;
};

}  // namespace
}  // namespace lockstep::api

int lockstep_train(lockstep_context* context, const lockstep_train_options* options,
                   lockstep_outcome* outcome) {
  int result = LOCKSTEP_OK;
  const int status = lockstep::api::guarded([&] {
    lockstep::api::require_argument(context, "context");
    result = lockstep::api::TrainingCall().run(*context->world, options, outcome);
  });
  if (status != LOCKSTEP_OK || result == LOCKSTEP_OK) return status;
  return lockstep_fail(result, "training stopped before its last step", "set resume to continue");
}
