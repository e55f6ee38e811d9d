#include "analysis/report/watch/run_view.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>
#include <sys/stat.h>

#include <algorithm>
#include <charconv>
#include <chrono>
#include <cmath>
#include <limits>

#include "analysis/report/statistics.h"
#include "analysis/report/stored_run.h"
#include "core/system/input_file.h"
#include "core/text.h"
#include "job/files/run_file_names.h"

namespace lockstep::report::watch {

namespace {

using trainer::LiveStatus, trainer::RunEvent;

constexpr std::streamoff kEventBytes = 64 << 10, kOutputBytes = 16 << 10;
/// The lock of a run directory has a heartbeat every 5 s, and NFS caches file times for up to a minute.
constexpr double kSilentAfter_s = 90;
constexpr double kStalledAfter_s = 120, kStalledAfterSteps = 20;

/// Unix time; 0 if there is no such file.
double modified_s(const std::string& path) {
  struct stat file {};
  if (::stat(path.c_str(), &file) != 0) return 0;
  return static_cast<double>(file.st_mtim.tv_sec) + 1e-9 * static_cast<double>(file.st_mtim.tv_nsec);
}

/// The lines in the last `bytes` of a file. The first may be incomplete.
std::vector<std::string> last_lines(const std::string& path, std::streamoff bytes) {
  std::ifstream file = open_if_regular(path);
  const std::streamoff size = file.seekg(0, std::ios::end).tellg();
  std::string text(static_cast<std::size_t>(std::clamp<std::streamoff>(size, 0, bytes)), '\0');
  file.seekg(size - std::ssize(text)).read(text.data(), std::ssize(text));
  return list_items(text, '\n');
}

/// What a terminal would show of each line: progress bars overwrite theirs.
std::vector<std::string> last_output(const std::string& directory) {
  std::vector<std::string> output;
  for (std::string line : last_lines(directory + "/" + trainer::rank_log_name(0), kOutputBytes)) {
    line.erase(line.find_last_not_of(" \r") + 1);
    line.erase(0, line.rfind('\r') + 1);
    if (!line.empty()) output.push_back(line);
  }
  return output;
}

/// The status that the end of metrics.jsonl implies.
LiveStatus logged_status(const std::string& directory, std::optional<RunEvent>& evaluation) {
  LiveStatus status;
  std::vector<double> times;
  double batch = trainer::kNotRecorded;
  for (const std::string& text : last_lines(directory + "/" + trainer::kMetricsFile, kEventBytes)) {
    RunEvent line;
    trainer::JsonFields::read(parse_json<trainer::JsonFields::Json>(text), line);
    if (line.event == "evaluation" && !line.eval.empty()) evaluation = line;
    if (line.event == "checkpoint") status.checkpoint = {.step = line.step, .path = line.path};
    if (line.event == "throughput") batch = line.samples_per_step;
    if (line.event != "step" || line.step < 1) continue;
    if (line.step <= status.step) {  // a script's next launch
      status.loss_history.clear();
      evaluation.reset();
    }
    status.step = line.step;
    status.loss = line.loss;
    if (line.loss && std::isfinite(*line.loss)) status.loss_history.emplace_back(line.step, *line.loss);
    if (line.step_ms > 0) times.push_back(line.step_ms);
    if (line.samples > 0) batch = static_cast<double>(line.samples) / static_cast<double>(line.step);
  }
  if (!times.empty()) status.step_ms = median(times);
  status.samples_per_s = 1e3 * batch / status.step_ms;
  return status;
}

/// The log may be a few seconds ahead of status.json.
LiveStatus merged(LiveStatus status, const LiveStatus& logged) {
  if (logged.step > status.step) status.step = logged.step, status.loss = logged.loss;
  if (status.loss_history.size() < 2) status.loss_history = logged.loss_history;
  if (!(status.step_ms > 0)) status.step_ms = logged.step_ms;
  if (!(status.samples_per_s > 0)) status.samples_per_s = logged.samples_per_s;
  if (!status.checkpoint) status.checkpoint = logged.checkpoint;
  return status;
}

void add_summary(const trainer::RunSummary& summary, RunView& view) {
  LiveStatus& status = view.status;
  if (view.outcome.status.empty()) view.outcome.status = summary.status;
  if (view.ranks == 0) view.ranks = std::max(0, summary.facts.ranks);
  if (!summary.facts.model.empty()) view.name = summary.facts.model;
  status.step = std::max(status.step, summary.steps);
  if (summary.samples_per_s > 0) status.samples_per_s = summary.samples_per_s;
  if (summary.step_ms.median > 0) status.step_ms = summary.step_ms.median;
  if (std::isfinite(summary.phases_ms.other)) status.phases_ms = summary.phases_ms;
}

/// Makes the steps of a script's launch count from the start of the training.
void add_earlier_steps(std::int64_t earlier_steps, RunView& view) {
  const auto shift = [&](std::int64_t& step) {
    // Only a damaged file has a step that would overflow.
    if (step > 0 && step <= std::numeric_limits<std::int64_t>::max() - earlier_steps) step += earlier_steps;
  };
  LiveStatus& status = view.status;
  shift(status.step);
  if (status.total_steps) shift(*status.total_steps);
  if (status.checkpoint) shift(status.checkpoint->step);
  if (view.evaluation) shift(view.evaluation->step);
  for (auto& [step, loss] : status.loss_history) shift(step);
  for (auto& [step, level] : status.compression_levels) shift(step);
}

/// Returns train.steps of the run's config, or 0.
std::int64_t configured_steps(const std::string& directory) {
  const std::string text = trainer::read_settings(directory)["train.steps"];
  std::int64_t steps = 0;
  std::from_chars(text.data(), text.data() + text.size(), steps);
  return steps;
}

/// `began_s` is the start of this launch, and `stepped_s` the time of its last known step.
void add_state(double began_s, double stepped_s, RunView& view) {
  const std::string& status = view.outcome.status;
  const double alive_s = std::max({began_s, stepped_s, modified_s(view.directory + "/" + trainer::kClaimFile),
                                   modified_s(view.directory + "/" + trainer::kStatusFile),
                                   modified_s(view.directory + "/" + trainer::kStartsFile)});
  const double patience_s = std::fmax(kStalledAfter_s, kStalledAfterSteps * view.status.step_ms / 1e3);
  if (status == "done" || status == "stopped" || status == "failed") {
    view.state = status == "done"     ? RunState::done
                 : status == "failed" ? RunState::failed
                                      : RunState::stopped;
  } else if (alive_s > 0 && view.now_s - alive_s > kSilentAfter_s && view.outcome.launch != "starting") {
    view.state = RunState::silent;
    view.quiet_s = view.now_s - alive_s;
  } else if (stepped_s >= began_s && view.status.step > 0) {
    view.quiet_s = view.now_s - stepped_s;
    view.state = view.quiet_s > patience_s ? RunState::stalled : RunState::running;
  }
}

/// Evaluations and checkpoints are assumed to keep their share of the time.
double eta_s(const LiveStatus& status, double elapsed_s) {
  if (!status.total_steps || *status.total_steps < status.step) return trainer::kNotRecorded;
  const double pauses_s = std::fmax(status.evaluation_s, 0) + std::fmax(status.checkpoint_s, 0);
  const double stretch = elapsed_s > pauses_s ? elapsed_s / (elapsed_s - pauses_s) : 1;
  return static_cast<double>(*status.total_steps - status.step) * status.step_ms / 1e3 * stretch;
}

}  // namespace

RunView read_view(const std::string& directory, std::int64_t total_steps) {
  RunView view{.directory = directory};
  view.now_s = std::chrono::duration<double>(std::chrono::system_clock::now().time_since_epoch()).count();
  if (directory.empty()) return view;
  const StoredRun stored = read_stored_run(directory);
  view.outcome = stored.outcome;
  view.job = view.outcome.job;
  view.restarts = stored.restarts;
  view.output = last_output(directory);
  view.usage = trainer::read_node_usage(directory);
  const LiveStatus logged = logged_status(directory, view.evaluation);
  const bool has_resumed = stored.earlier_steps > 0;
  const bool is_running = view.outcome.status == "running";
  // Until a resumed script has made a step, the log ends with those of its previous launch.
  const bool is_log_outdated =
      has_resumed && stored.status.step == 0 && (is_running || view.outcome.step <= 0);
  view.status = is_log_outdated ? stored.status : merged(stored.status, logged);
  view.ranks = static_cast<int>(view.status.ranks.size());
  view.of_script = stored.script.has_value();
  view.counts_per_launch = view.of_script && !has_resumed;
  view.simulated_link = trainer::read_settings(directory)["debug.link"];
  std::erase(view.simulated_link, '"');
  if (stored.script)
    view.name = fmt::format("{}", fmt::join(stored.script->command, " "));
  else if (!view.status.total_steps)
    view.status.total_steps = configured_steps(directory);
  // A launch that runs or has failed has written no summary, so the file is from an earlier launch.
  if (stored.summary && !is_running && view.outcome.status != "failed") add_summary(*stored.summary, view);
  if (has_resumed) add_earlier_steps(stored.earlier_steps, view);
  if (total_steps > 0) view.status.total_steps = total_steps;
  if (view.status.total_steps < 1) view.status.total_steps.reset();
  view.status.step = std::max<std::int64_t>(view.status.step, 0);

  // The supervisor of a script updates status.json even if the script hangs.
  const double stepped_s = std::max(modified_s(directory + "/" + trainer::kMetricsFile),
                                    view.of_script ? 0 : modified_s(directory + "/" + trainer::kStatusFile));
  const double began_s = is_running ? modified_s(directory + "/" + trainer::kOutcomeFile) : 0;
  add_state(began_s, stepped_s, view);
  if (view.state == RunState::running) view.eta_s = eta_s(view.status, view.now_s - began_s);
  return view;
}

void add_job(const std::string& job, const SlurmRecord& record, RunView& view) {
  view.job = job;
  view.slurm = record;
  if (record.state.empty() || view.state == RunState::done) return;
  if (record.state == "PENDING") {
    view.state = RunState::queued;
  } else if (!record.over()) {
    if (record.end) view.status.deadline_s = static_cast<double>(*record.end);
  } else if (view.state != RunState::failed && view.state != RunState::stopped) {
    view.state = RunState::silent;
  }
  if (view.state != RunState::running) view.eta_s = trainer::kNotRecorded;
}

bool has_ended(const RunView& view) {
  if (view.state == RunState::done) return true;
  if (!view.slurm.state.empty()) return view.slurm.over() && view.state != RunState::queued;
  return view.state == RunState::failed || view.state == RunState::stopped;
}

}  // namespace lockstep::report::watch
