#include "tools/report/run_record.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <cmath>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <set>
#include <sstream>

#include "core/error.h"
#include "core/json_text.h"

namespace lockstep::scaling {

namespace {

using OrderedJson = nlohmann::ordered_json;

/// The value of a key of an object, of any type; null where there is none.
OrderedJson json_member(const OrderedJson& object, const std::string& key) {
  const auto found = object.find(key);
  return object.is_object() && found != object.end() ? *found : OrderedJson();
}

/// Numbers that were not finite are texts.
double real(const OrderedJson& object, const std::string& key) {
  const OrderedJson value = json_member(object, key);
  return value.is_number() ? value.get<double>() : kUnknown;
}

std::string text(const OrderedJson& value) {
  if (value.is_string()) return value.get<std::string>();
  if (value.is_number_float()) {
    const double number = value.get<double>();
    return std::abs(number) < 1e4 || std::abs(number) > 1e12 ? fmt::format("{:.4g}", number)
                                                             : fmt::format("{:.0f}", number);
  }
  return value.is_null() ? "" : value.dump(-1, ' ', false, OrderedJson::error_handler_t::replace);
}

OrderedJson json_in(const std::string& file) {
  std::ifstream in(file);
  const auto json = parse_json<OrderedJson>(std::string(std::istreambuf_iterator<char>(in), {}));
  return json.is_object() ? json : OrderedJson::object();
}

/// "accuracy" and 0.93 of {"accuracy": 0.93, "loss": 0.2}.
LoggedEvaluation first_value(const OrderedJson& values, const RunPosition& at) {
  if (!values.is_object() || values.empty()) return {};
  const std::string metric = values.begin().key();
  return {at, metric, real(values, metric)};
}

/// Finds out how far a run was at a line. Lines of older runs tell no samples and no time, those of
/// evaluations no epoch.
class Way {
 public:
  /// `batch`: samples of a step, where the run's end tells them.
  explicit Way(double batch) : batch_(batch) {}
  RunPosition at(const OrderedJson& line) {
    const double step = real(line, "step"), samples = real(line, "samples"), ms = real(line, "step_ms");
    if (std::isfinite(samples)) batch_ = samples / step;
    if (std::isfinite(real(line, "epoch"))) epochs_a_step_ = real(line, "epoch") / step;
    if (std::isfinite(ms) && step > step_) {
      seconds_ += ms / 1e3 * (step - step_);
      step_ = step;
    }
    const double told = real(line, "elapsed_s");
    if (std::isfinite(told)) seconds_ = told;
    return {epochs_a_step_ * step, batch_ * step, seconds_};
  }

 private:
  double batch_, epochs_a_step_ = kUnknown;
  double step_ = 0, seconds_ = 0;
};

void read_lines(const std::string& file, double batch, RunRecord& run) {
  std::ifstream in(file);
  Way way(batch);
  for (std::string line; std::getline(in, line);) {
    const auto json = parse_json<OrderedJson>(line);
    const std::string event = json.is_object() ? text(json_member(json, "event")) : "";
    if (event == "step" && json_member(json, "sent") != false)
      run.steps.push_back({way.at(json), real(json, "loss"), real(json, "step_ms")});
    if (event == "evaluation")
      run.evaluations.push_back(first_value(json_member(json, "eval"), way.at(json)));
    if (event == "noise_scale") run.noise.push_back({way.at(json), real(json, "noise_scale")});
    if (event == "note") run.notes.push_back(text(json_member(json, "text")));
  }
}

void add_fact(const std::string& name, const std::string& value, RunRecord& run) {
  run.facts.emplace_back(name, value);
}

/// What became of train.until.
void add_target(const OrderedJson& target, RunRecord& run) {
  if (!target.is_object()) return;
  const std::string until = text(json_member(target, "until"));
  const bool reached = json_member(target, "reached") == true;
  run.target = until;
  add_fact("target", until + (reached ? "" : ", not reached"), run);
  if (!reached) return;
  const char* const seconds =
      target.contains("run_s") ? "run_s" : "seconds";  // without start-up, if recorded
  for (const auto& [unit, key] : {std::pair("steps", "step"), std::pair("seconds", seconds)}) {
    add_fact(unit + std::string(" to the target"), text(json_member(target, key)), run);
    run.results[unit + (" to " + until)] = real(target, key);
  }
}

void add_results(const OrderedJson& summary, RunRecord& run) {
  for (const auto& [name, key] : std::vector<std::pair<std::string, std::string>>{
           {"steps", "steps"}, {"ranks", "ranks"}, {"model", "model"}, {"parameters", "parameters"}})
    add_fact(name, text(json_member(summary, key)), run);
  add_fact("final training loss", text(json_member(summary, "final_train_loss")), run);
  const std::set<std::string> counts{"correct", "samples", "tokens"};  // which say nothing of quality
  const OrderedJson values = json_member(summary, "eval");
  for (const auto& [name, value] : values.items()) {
    add_fact("evaluation: " + name, text(value), run);
    if (value.is_number() && !counts.contains(name)) run.results[name] = value.get<double>();
  }
  // The usual step is the median one under some rules of synchronisation and the mean under others.
  const char* const speed = summary.contains("mean_samples_per_s") ? "mean_samples_per_s" : "samples_per_s";
  if (real(summary, speed) > 0) run.results[kSpeed] = real(summary, speed);
  if (summary.contains("mean_samples_per_s")) run.median_speed = real(summary, "samples_per_s");
  const OrderedJson times = json_member(summary, "step_ms");
  add_fact(kSpeed, text(json_member(summary, speed)), run);
  add_fact("median step time, ms", text(json_member(times, "median")), run);
  add_fact("p95 step time, ms", text(json_member(times, "p95")), run);
  add_fact("all-reduce wait per step, ms", text(json_member(summary, "exposed_comm_ms")), run);
  const double bytes = real(summary, "wire_bytes_per_step");
  const char* mark = json_member(summary, "wire_bytes_nominal") == true ? " (nominal)" : "";
  add_fact("sent by rank 0 per step, MB",
           std::isfinite(bytes) ? fmt::format("{:.3g}{}", bytes / 1e6, mark) : "", run);
  add_fact("seconds", text(json_member(summary, "seconds")), run);
  add_target(json_member(summary, "target"), run);
  if (const double joules = real(summary, "energy_j"); std::isfinite(joules))
    add_fact("device energy, kJ", fmt::format("{:.4g}", joules / 1e3), run);
  if (const std::string noise = text(json_member(summary, "noise_scale")); !noise.empty())
    add_fact("gradient noise scale, samples", noise, run);
}

}  // namespace

/// A line is a key on its level, and a value with its origin behind it, or keys of the next level below.
std::map<std::string, std::string> settings_in(const std::string& resolved) {
  std::map<std::string, std::string> settings;
  std::vector<std::string> path;
  std::istringstream lines(resolved);
  for (std::string line; std::getline(lines, line);) {
    if (line.starts_with('#')) continue;
    const std::size_t indent = line.find_first_not_of(' '), colon = line.find(':');
    if (indent == std::string::npos || colon == std::string::npos || indent / 2 > path.size()) continue;
    path.resize(indent / 2);
    path.push_back(line.substr(indent, colon - indent));
    const std::size_t value = line.find_first_not_of(' ', colon + 1), origin = line.rfind("  # ");
    if (value == std::string::npos) continue;
    settings[fmt::format("{}", fmt::join(path, "."))] =
        line.substr(value, origin == std::string::npos || origin < value ? origin : origin - value);
  }
  return settings;
}

bool is_run_directory(const std::string& directory) {
  std::error_code unknown;
  for (const char* file : {"/metrics.jsonl", "/summary.json", "/outcome.json", "/.starts"})
    if (std::filesystem::exists(directory + file, unknown)) return true;
  return false;
}

RunRecord read_run(const std::string& directory) {
  namespace fs = std::filesystem;
  const OrderedJson summary = json_in(directory + "/summary.json"),
                    outcome = json_in(directory + "/outcome.json");
  if (!is_run_directory(directory))
    throw Error(Fault::config,
                "'" + directory + "' is not a run directory: it has no metrics.jsonl and no summary.json",
                "pass the run directory printed by `lockstep train`, or the directory of a scaling study");
  RunRecord run;
  fs::path path = fs::absolute(directory).lexically_normal();
  if (!path.has_filename()) path = path.parent_path();
  run.name = path.filename();
  const OrderedJson status = json_member(outcome, "status");
  run.status = text(status.is_null() ? json_member(summary, "status") : status);
  add_fact("status", run.status, run);
  run.reason = text(json_member(outcome, "reason"));
  if (!run.reason.empty()) add_fact("reason", run.reason, run);
  run.last_step = run.status == "done" ? real(summary, "steps") : real(outcome, "step");
  run.seconds = real(summary, "seconds");
  run.training_loss = real(summary, "final_train_loss");
  if (!summary.empty()) add_results(summary, run);
  std::ifstream config(directory + "/config.yaml");
  run.settings = settings_in({std::istreambuf_iterator<char>(config), {}});
  const double batch = real(summary, "samples_per_s") * real(json_member(summary, "step_ms"), "median") / 1e3;
  read_lines(directory + "/metrics.jsonl", std::round(batch), run);
  run.last = read_evaluation(directory + "/evaluation.json");
  return run;
}

}  // namespace lockstep::scaling
