#include "trainer/run/outcome_file.h"

#include <fstream>
#include <system_error>
#include <utility>

#include "comm/collectives.h"
#include "core/error.h"
#include "core/json_text.h"
#include "core/system/host_name.h"
#include "core/system/launcher.h"
#include "core/system/log.h"
#include "core/system/output.h"
#include "trainer/checkpoint/checkpoint_folder.h"

namespace lockstep::trainer {

namespace {

using Json = nlohmann::ordered_json;

/// Appended by core/cuda/check.cpp and by the Python package, whose errors cross the C API as text.
constexpr auto kContextLostMark = "(the CUDA context is lost)";

std::string place_of(const std::string& directory) { return directory + "/outcome.json"; }

/// A write error, such as a full disk, does not fail the run.
void write(const std::string& directory, Json outcome) {
  const auto job = read_slurm_job();
  outcome.emplace("host", this_host());
  outcome["job"] = job ? job->id : "";
  std::error_code failure = replace_file(place_of(directory), outcome.dump(2) + "\n");
  // The batch script cannot parse JSON. It acts on this file, which must therefore be written second.
  std::string lines;
  for (const char* key : {"status", "exit_code", "failed_host", "context_lost"})
    if (const Json value = outcome.value(key, Json()); !value.is_null())
      lines += std::string(key) + "=" + (value.is_string() ? value.get<std::string>() : value.dump()) + "\n";
  if (!failure) failure = replace_file(directory + "/.outcome", lines);
  if (failure) log::warn("cannot write {}: {}", place_of(directory), failure.message());
}

/// The status of the newest checkpoint on disk.
RunStatus kept_in(const std::string& directory) {
  const auto step = newest_step(checkpoints_of(directory));
  if (!step) return {};
  return {*step, checkpoint_name(*step)};
}

/// `at` is empty where this process did no step.
Json outcome_json(const std::string& directory, const std::string& status, const Json& exit_code,
                  const std::string& reason, RunStatus at) {
  if (at.step == 0) at = kept_in(directory);
  return {{"status", status}, {"exit_code", exit_code},      {"reason", reason},
          {"step", at.step},  {"checkpoint", at.checkpoint}, {"save_s", at.save_s}};
}

std::string host_of_current_failure() {
  try {
    throw;
  } catch (const comm::SharedError& error) {
    return error.host();
  } catch (const Error&) {
    return this_host();
  }
}

}  // namespace

void open_outcome(const std::string& directory, const std::string& launch) {
  Json outcome = outcome_json(directory, "running", nullptr, "", {});
  outcome["launch"] = launch;
  write(directory, outcome);
}

void write_outcome(const std::string& directory, const Outcome& outcome, const RunStatus& at) {
  write(directory, outcome_json(directory, outcome.end.status, outcome.exit_code, outcome.reason, at));
}

bool write_failure(const std::string& directory, const RunStatus& at, const std::string& launch,
                   const std::string& lost_host) noexcept {
  if (directory.empty()) return true;
  try {
    const Error error = comm::current_error();
    std::ifstream file(place_of(directory));
    Json now = parse_json<Json>(std::string(std::istreambuf_iterator<char>(file), {}));
    if (!now.is_object() || now.value("launch", Json()) != launch) return true;
    if (now.at("status") == "failed") {
      if (at.checkpoint != checkpoint_name(at.step) || now.at("checkpoint") == at.checkpoint) return false;
      now.update({{"step", at.step}, {"checkpoint", at.checkpoint}});
      write(directory, now);
      return false;
    }
    const std::string what = error.what();
    const std::string reason =
        what == "out of memory" ? what : std::string(fault_name(error.fault())) + " error: " + what;
    Json outcome = outcome_json(directory, "failed", error.exit_code(), reason, at);
    outcome.update({{"error", what},
                    {"hint", error.hint()},
                    {"launch", launch},
                    {"failed_host", error.fault() == Fault::unfit ? host_of_current_failure() : lost_host},
                    {"context_lost", what.find(kContextLostMark) != std::string::npos}});
    write(directory, outcome);
  } catch (const std::exception& error) {
    log::warn("cannot record the outcome of the run: {}", error.what());
  }
  return true;
}

}  // namespace lockstep::trainer
