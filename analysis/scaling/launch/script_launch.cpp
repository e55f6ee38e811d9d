#include "analysis/scaling/launch/script_launch.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <filesystem>
#include <map>

#include "analysis/report/diagnosis_text.h"
#include "analysis/report/stored_run.h"
#include "analysis/scaling/machine.h"
#include "analysis/scaling/plan.h"
#include "analysis/scaling/run_times.h"
#include "analysis/scaling/script_study.h"
#include "analysis/scaling/traffic.h"

namespace lockstep::scaling {

namespace {

/// Half of them are discarded as warm-up, which covers those whose inputs are counted.
constexpr std::size_t kFewestScriptSteps = 10;

std::map<std::string, std::string> placeholder_values(const ScriptStudy& script, const Rounds& rounds,
                                                      const Point& point, const std::string& folder) {
  const auto uses = [&](const char* name) { return has_placeholder(script.command, name); };
  if (uses("batch") && point.batch % point.ranks != 0)
    throw Error(Fault::config,
                fmt::format("{{batch}} has no value on {}: they do not divide the global batch size of {}",
                            ranks_text(point.ranks), point.batch),
                "choose a batch.global that is a multiple of every rank count");
  const int limit = rounds.local_only ? point.ranks : rounds.launcher.ranks_per_node;
  if (limit <= 0 && (uses("nodes") || uses("ranks_per_node")))
    throw Error(Fault::config, "{nodes} and {ranks_per_node} have no value if the launcher places the ranks",
                "use --nodes instead of --ranks, or use {ranks}");
  const int per_node = std::clamp(limit, 1, point.ranks);
  return {{"batch", std::to_string(point.batch / point.ranks)},
          {"global_batch", std::to_string(point.batch)},
          {"ranks", std::to_string(point.ranks)},
          {"nodes", std::to_string((point.ranks + per_node - 1) / per_node)},
          {"ranks_per_node", std::to_string(per_node)},
          {"run_dir", (std::filesystem::absolute(folder) / kScriptOutputDirectory).string()}};
}

void require_enough_steps(std::size_t steps, const Point& point, const std::string& folder) {
  const std::string resumes =
      "If it resumes from its own checkpoints, pass {run_dir} as its output directory. See " + folder +
      "/launch.log";
  if (steps == 0)
    throw NoSteps(Fault::config,
                  "on " + ranks_text(point.ranks) + ", the script ended without an optimizer step",
                  "a step is a call of step() on a torch.optim.Optimizer. " + resumes);
  if (steps < kFewestScriptSteps)
    throw Error(
        Fault::config,
        fmt::format("on {}, the script ended after {}, but a measurement needs {}", ranks_text(point.ranks),
                    count_text(static_cast<std::int64_t>(steps), "step"), kFewestScriptSteps),
        "give it more epochs or data. " + resumes);
}

/// A rule needs two whole periods after the warm-up, which takes up to half of the steps.
std::int64_t script_steps(const Rounds& rounds, const Point& point) {
  return std::max<std::int64_t>(timed_steps(point, rounds.steps),
                                point.ranks > 1 ? 4 * point.sync.interval : 0);
}

std::string note_start(const Point& point) {
  return "On " + ranks_text(point.ranks) + settings_text(point.settings, " with ");
}

void describe_script_launch(const std::string& folder, const report::ScriptRecord& record, Point& point,
                            Study& study) {
  const std::vector<std::string> warnings = report::logged_warnings(folder);
  const bool on_cpu = record.device.empty() || record.device == "cpu";
  // NCCL refuses ranks that share a GPU.
  const GpuSharing sharing{.allowed = record.backend.find("nccl") == std::string::npos};
  study.add_facts(
      read_placement(folder + "/ranks", on_cpu ? std::max(1, record.threads) : 0, point, sharing));
  if (!record.torch.empty()) study.add_facts({"PyTorch: " + record.torch});
  if (point.launches.empty())  // a warning may contain numbers that differ in each launch
    for (const std::string& warning : warnings) study.add_note(note_start(point) + ": " + warning + ".");
  point.algorithm = record.backend;
  for (const std::string& warning : warnings)
    if (warning.find("ranks trains alone") != std::string::npos) point.script.alone = true;
  if (!record.parameter_shapes.empty()) point.script.shapes = record.parameter_shapes;
  for (const double inputs : record.input_elements) {
    ScriptFindings& found = point.script;
    found.fewest_inputs = found.fewest_inputs > 0 ? std::min(found.fewest_inputs, inputs) : inputs;
    found.most_inputs = std::max(found.most_inputs, inputs);
  }
}

void add_script_diagnosis(const report::StoredRun& run, Point& point, Launch& launch) {
  const trainer::LiveStatus& status = run.status;
  if (std::ssize(status.ranks) != point.ranks) return;
  add_diagnosis(status, launch);
  for (RankWork& rank : launch.ranks) rank.last = 0;
  for (const auto& late : run.summary.value_or(trainer::RunSummary()).stragglers)
    if (late.rank >= 0 && late.rank < std::ssize(launch.ranks))
      launch.ranks[static_cast<std::size_t>(late.rank)].last = late.last_in;
  if (point.ranks > 1 && status.wire_bytes_per_step > 0)  // of a ring
    point.script.gradient_bytes = status.wire_bytes_per_step * point.ranks / (2 * (point.ranks - 1));
  const trainer::Verdict& verdict = status.verdict;
  point.script.remedy = verdict.gain > 0 && !verdict.remedy.empty()
                            ? report::verdict_text(verdict) + " Remedy: " + verdict.remedy
                            : "";
}

}  // namespace

std::vector<std::string> script_arguments(const ScriptStudy& script, const Rounds& rounds, const Point& point,
                                          const std::string& folder, std::optional<std::int64_t> seed) {
  std::vector<std::string> settings = script.settings;
  std::ranges::copy(without_arguments(script.command, point.settings), std::back_inserter(settings));
  // A timed launch is too short for a compressor's warm-up.
  if (!seed &&
      std::ranges::any_of(settings, [](const std::string& each) { return each.starts_with("compress."); }))
    settings.emplace_back("compress.exact_steps=0");
  std::vector<std::string> arguments = with_settings(rounds.arguments, settings);
  if (!seed) arguments.insert(arguments.end(), {"--steps", std::to_string(script_steps(rounds, point))});
  if (rounds.seeds > 0) arguments.push_back("--trial=" + std::to_string(seed.value_or(0)));
  arguments.insert(arguments.end(), {"--python", script.python, "--cpu-backend", script.cpu_backend,
                                     "--run-dir", folder, "--"});
  auto values = placeholder_values(script, rounds, point, folder);
  values["seed"] = std::to_string(seed.value_or(0));
  for (const std::string& setting : point.settings)
    if (const std::size_t equals = setting.find('=');
        is_argument(script.command, setting) &&
        !values.emplace(setting.substr(0, equals), setting.substr(equals + 1)).second)
      throw Error(Fault::config,
                  "--sweep cannot vary {" + setting.substr(0, equals) + "}, which the study sets",
                  "choose another name for the placeholder");
  for (std::string word : script.command) {
    for (const auto& [name, value] : values)
      for (std::size_t at = find_placeholder(word, name); at != std::string::npos;
           at = find_placeholder(word, name, at + value.size()))
        word.replace(at, name.size() + 2, value);
    arguments.push_back(std::move(word));
  }
  return arguments;
}

Launch read_script_launch(const std::string& folder, int wanted_steps, Point& point, Study& study) {
  std::vector<RunEvent> steps;
  std::int64_t made = 0;
  trainer::read_events(folder, [&](const RunEvent& line) {
    if (line.event == "step") ++made;
    if (line.event == "step" && line.step_ms > 0) steps.push_back(line);
  });
  require_enough_steps(steps.empty() ? 0 : static_cast<std::size_t>(made), point, folder);
  if (made < wanted_steps)
    study.add_note(
        fmt::format("{}, the script ended after {} of {} steps.", note_start(point), made, wanted_steps));
  const report::StoredRun run = report::read_stored_run(folder);
  describe_script_launch(folder, run.script.value_or(report::ScriptRecord()), point, study);
  Launch launch = launch_of_steps(steps, traffic_cycle(folder));
  if (point.sync.interval == 1 && traffic_cycle(folder) == 0) time_own_periods(folder, steps, launch);
  add_script_diagnosis(run, point, launch);
  launch.mean_ms = 0;
  for (const RunEvent& step : std::span(steps).subspan(static_cast<std::size_t>(launch.left_out)))
    launch.mean_ms += step.step_ms / static_cast<double>(launch.steps);
  return launch;
}

}  // namespace lockstep::scaling
