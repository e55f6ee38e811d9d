// What `lockstep run` needs besides the public API (python/lockstep/_run/): the lock and the outcome of its
// run directory, which are those of `lockstep train`, its TensorBoard sink, the heartbeat and NCCL's network.
#include <unistd.h>

#include <csignal>
#include <cstdio>
#include <filesystem>
#include <nlohmann/json.hpp>
#include <string>

#include "api/call.h"
#include "comm/transport/rank_loss.h"
#include "comm/worlds.h"
#include "core/system/nccl_network.h"
#include "job/files/run_lock.h"
#include "job/report/outcome_file.h"
#include "job/report/tensorboard.h"

/// For rank 0. Creates or continues the run directory, and locks it until the process ends. `path` stays
/// valid as long.
extern "C" int lockstep_private_open_run(const char* wanted, const char* name, const char* config,
                                         const char* launch, const char** path) {
  using namespace lockstep;
  return api::guarded([&] {
    static std::string directory;
    static trainer::RunLock lock({.on_loss = [] {
      std::fprintf(stderr, "\nlockstep: busy error: another job has taken over the run directory\n");
      comm::abort_job(static_cast<int>(Fault::busy));
    }});
    try {
      if (std::error_code unknown; std::filesystem::is_directory(wanted, unknown)) {
        lock.take(wanted);  // first, so that a full disk is recorded as this launch's failure
        trainer::open_outcome(wanted, launch);
      }
      directory = trainer::make_run_directory(wanted, name, true, config, &lock);
    } catch (const Error& error) {
      trainer::write_start_failure(wanted, error);
      trainer::write_failure(wanted, {}, launch);
      throw;
    }
    trainer::open_outcome(directory, launch);
    *path = directory.c_str();
  });
}

/// `fields` is a JSON object with keys of outcome.json. Only the first result of a launch is recorded.
extern "C" int lockstep_private_end_run(const char* directory, const char* fields) {
  using namespace lockstep;
  return api::guarded([&] {
    const auto given = nlohmann::json::parse(fields);
    const trainer::RunOutcome recorded = trainer::read_outcome(directory);
    if (recorded.status != "running" || recorded.launch != given.value("launch", "")) return;
    trainer::write_outcome(directory,
                           {.status = given.value("status", ""),
                            .exit_code = given.value("exit_code", 0),
                            .reason = given.value("reason", ""),
                            .error = given.value("error", ""),
                            .hint = given.value("hint", ""),
                            .launch = recorded.launch,
                            .failed_host = given.value("failed_host", ""),
                            .script_exit = given.value("script_exit", false)},
                           {.step = given.value("step", std::int64_t{0})});
  });
}

/// `lines` is a JSON array of lines of metrics.jsonl, whose steps follow the run's `earlier_steps`. The first
/// call opens the event file.
extern "C" int lockstep_private_tensorboard(const char* directory, std::int64_t earlier_steps,
                                            const char* lines) {
  using namespace lockstep;
  return api::guarded([&] {
    static trainer::EventFile file(directory, earlier_steps);
    for (const auto& line : nlohmann::json::parse(lines))
      file.add(earlier_steps + line.value("step", std::int64_t{0}), "train/", line);
  });
}

/// The host of a rank that was lost, or "". Valid until this thread's next call.
extern "C" const char* lockstep_private_lost_host(const lockstep_context* context) {
  thread_local std::string host;
  host = lockstep::comm::lost_host(*context->world);
  return host.c_str();
}

/// Returns the message and the hint for a lost rank on two lines, or an empty text.
extern "C" const char* lockstep_private_loss(const lockstep_context* context) {
  thread_local std::string text;
  const auto loss = lockstep::comm::loss_error(*context->world);
  text = loss ? std::string(loss->what()) + "\n" + loss->hint() : "";
  return text.c_str();
}

/// Returns the NcclNetworkWatch of the script's main thread. The first call creates it.
static lockstep::NcclNetworkWatch& nccl_watch() {
  static auto& watch = *new lockstep::NcclNetworkWatch;
  return watch;
}
extern "C" void lockstep_private_watch_nccl() { nccl_watch(); }
extern "C" void lockstep_private_release_nccl_log() { nccl_watch().withdraw(); }
extern "C" const char* lockstep_private_nccl_warning() {
  static std::string warning;
  warning = nccl_watch().warning();
  return warning.c_str();
}

/// Makes a DataLoader worker ignore SIGTERM unless the process `rank` sends it, as PyTorch's own handler
/// does. Unlike a blocked or ignored signal, a handler is not inherited by the programs that a dataset
/// starts.
extern "C" void lockstep_private_shield_worker(int rank) {
  static volatile std::sig_atomic_t owner = 0;
  owner = rank;
  struct sigaction action {};
  action.sa_flags = SA_SIGINFO | SA_RESTART;
  action.sa_sigaction = [](int, siginfo_t* info, void*) {
    if (info->si_pid == owner) ::_exit(0);
  };
  ::sigaction(SIGTERM, &action, nullptr);
}
