#include "launch/relaunch/job_files.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <fstream>
#include <nlohmann/json.hpp>
#include <sstream>
#include <utility>

#include "core/error.h"
#include "core/system/input_file.h"
#include "core/text.h"
#include "job/files/checkpoint_steps.h"
#include "job/files/line_reader.h"
#include "job/files/run_file_names.h"
#include "job/report/run_files.h"
#include "job/usage/usage_record.h"

namespace lockstep::launch {
namespace {

namespace fs = std::filesystem;

/// Appended by core/cuda/check.cpp and by the Python package, whose errors cross the C API as text.
constexpr auto kContextLostMark = "(the CUDA context is lost)";

/// The error text of python/lockstep/_train/data/workers.py for a killed worker. The cause is usually the
/// out-of-memory killer.
constexpr auto kKilledWorkerMark = "a data worker was killed by SIGKILL";

/// Returns the content of the file without trailing line breaks.
std::string file_text(const fs::path& file) {
  std::string text = trainer::read_small_file(file);
  text.erase(text.find_last_not_of('\n') + 1);
  return text;
}

/// Returns a string that changes whenever the file is replaced or written. It is empty if the file cannot be
/// opened.
std::string file_version(const fs::path& file) {
  const int descriptor = ::open(file.c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK);
  if (descriptor < 0) return "";
  struct stat status = {};
  ::fstat(descriptor, &status);
  ::close(descriptor);
  std::ostringstream version;
  version << status.st_ino << ' ' << status.st_mtim.tv_sec << ' ' << status.st_mtim.tv_nsec;
  return version.str();
}

void remove_files(const std::vector<fs::path>& files) {
  std::error_code ignored;
  for (const fs::path& file : files) fs::remove(file, ignored);
}

/// Returns the state of a run of `lockstep train`. Its progress is the step of its latest checkpoint plus
/// one, so that a checkpoint of step 0 counts.
RunState trainer_state(const fs::path& checkpoints) {
  const std::vector<std::int64_t> steps = trainer::steps_in(checkpoints);
  std::error_code no_link;
  std::int64_t step = trainer::step_of(fs::read_symlink(checkpoints / "latest", no_link));
  if (step < 0 && !steps.empty()) step = steps.front();
  return step < 0 ? RunState{} : RunState{.progress = step + 1, .latest = trainer::step_name(step)};
}

/// Returns `path` relative to `directory` if it is below that directory, and otherwise unchanged.
std::string short_path(const fs::path& path, const fs::path& directory) {
  std::error_code unknown;
  const fs::path relative = fs::relative(path.parent_path(), directory, unknown);
  if (relative.empty() || *relative.begin() == "..") return path;
  return (relative / path.filename()).lexically_normal();
}

/// Returns the state of a script's run, from the record of saves that the ranks of `lockstep run` keep.
RunState script_state(const fs::path& run, const std::string& checkpoints) {
  const auto saves = nlohmann::json::parse(file_text(run / trainer::kSavesFile), nullptr, false);
  RunState state;
  if (saves.contains("progress") && saves["progress"].is_number_integer())
    state.progress = saves["progress"].get<std::int64_t>();
  if (saves.contains("latest") && saves["latest"].is_string())
    state.latest = short_path(saves["latest"].get<std::string>(), checkpoint_directory(checkpoints));
  return state;
}

/// `code` is the exit code if the ranks have recorded none.
LaunchResult result_from(const trainer::RunOutcome& outcome, int code) {
  // The supervisor takes a status as the sign that the ranks have connected.
  const bool is_starting = outcome.status == "running" && outcome.launch == trainer::kStartingLaunch;
  const auto mentions = [&](const char* mark) { return outcome.error.contains(mark); };
  return {.code = outcome.exit_code.value_or(code),
          .status = is_starting ? "" : outcome.status,
          .failed_host = outcome.failed_host,
          .context_lost = mentions(kContextLostMark),
          .script_exit = outcome.script_exit,
          .needs_memory = outcome.reason == trainer::kMemoryStopReason || mentions(kKilledWorkerMark)};
}

}  // namespace

std::optional<std::int64_t> natural_number(std::string_view text) {
  const auto number = parse_number<std::int64_t>(text);
  return number >= 0 ? number : std::nullopt;
}

std::string checkpoint_directory(const std::string& pattern) {
  const std::size_t wildcard = pattern.find_first_of("*?[");
  if (wildcard == std::string::npos) return pattern;
  const std::size_t slash = pattern.rfind('/', wildcard);
  return slash == std::string::npos ? "." : pattern.substr(0, slash + 1);
}

JobFiles::JobFiles(fs::path run, std::string checkpoints)
    : run_(std::move(run)), checkpoints_(std::move(checkpoints)) {
  std::error_code failure;
  fs::create_directories(run_, failure);
  if (failure)
    throw Error(Fault::config, "cannot create '" + run_.string() + "': " + failure.message(),
                "choose another run directory");
  remove_files({run_ / trainer::kRepeatedFile});
}

RunState JobFiles::state() const {
  const bool repeated = !directory_entries(run_, trainer::kRepeatedFile).empty();
  RunState state = checkpoints_.empty() ? trainer_state(run_ / trainer::kCheckpointsDirectory)
                                        : script_state(run_, checkpoints_);
  if (repeated) state.repeated = file_text(run_ / trainer::kRepeatedFile);
  return state;
}

LaunchCount JobFiles::read_count() const {
  LaunchCount count;
  std::istringstream fields(file_text(run_ / trainer::kStartsFile));
  return fields >> count.launches >> count.progress ? count : LaunchCount();
}

/// Overwrites the file in place, which may succeed even on a full disk.
void JobFiles::write_count(const LaunchCount& count) const {
  std::ofstream(run_ / trainer::kStartsFile) << count.launches << ' ' << count.progress << '\n';
}

void JobFiles::remove_rescue_tokens() const {
  remove_files(directory_entries(run_, trainer::kRescueTokenPrefix));
}

std::vector<std::string> JobFiles::prepare_check() const {
  const fs::path report = run_ / trainer::kDoctorReportFile, verdict = run_ / trainer::kDoctorVerdictFile;
  remove_files({report, verdict});
  return {"--run-dir", run_, "--json", report, "--verdict", verdict, "--time-limit", "300"};
}

void JobFiles::read_verdict(LaunchResult& result) const {
  constexpr std::string_view kExclude = "exclude=";
  std::istringstream lines(file_text(run_ / trainer::kDoctorVerdictFile));
  for (std::string line; std::getline(lines, line);) {
    if (line.starts_with("fit=")) result.fit = line == "fit=true";
    if (line.starts_with(kExclude)) result.unfit_hosts.push_back(line.substr(kExclude.size()));
  }
}

LaunchFiles::LaunchFiles(const fs::path& run, const std::string& job, const std::string& launch)
    : run_(run),
      prefix_(".exit-" + job + "-"),
      exit_file_(fs::absolute(run / (prefix_ + launch)).lexically_normal()),
      stop_file_(exit_file_ + ".stop"),
      old_outcome_(file_version(run / trainer::kOutcomeFile)) {
  std::ofstream(stop_file_).flush();  // NFS would cache that it does not exist
}

LaunchFiles::~LaunchFiles() { remove_files(directory_entries(run_, prefix_)); }

LaunchResult LaunchFiles::outcome(int code) const {
  if (file_version(run_ / trainer::kOutcomeFile) == old_outcome_) return {.code = code};
  return result_from(trainer::read_outcome(run_), code);
}

LaunchSigns LaunchFiles::signs() const {
  const bool may_save = !directory_entries(run_, trainer::kRescueTokenPrefix).empty();
  return {
      .status = outcome(0).status, .rank_has_ended = !file_version(exit_file_).empty(), .may_save = may_save};
}

void LaunchFiles::repeat_stop_request(const std::string& signal) const {
  if (!file_text(stop_file_).empty())
    ::utimensat(AT_FDCWD, stop_file_.c_str(), nullptr, 0);
  else if (!signal.empty())
    std::ofstream(stop_file_, std::ios::app) << signal << '\n';
}

LaunchResult LaunchFiles::result(int launcher_code) const {
  std::int64_t code = launcher_code;
  // The wrapper's code is preferred, because the launcher may return 0 or the code of a rank that it killed.
  // A wrapper's code above 128 may also be from such a kill, so it only replaces 0.
  const auto of_wrapper = natural_number(file_text(exit_file_));
  if (of_wrapper && (code == 0 || *of_wrapper < 128)) code = *of_wrapper;
  return outcome(static_cast<int>(code));
}

LaunchResult recorded_result(const fs::path& run) { return result_from(trainer::read_outcome(run), 0); }

}  // namespace lockstep::launch
