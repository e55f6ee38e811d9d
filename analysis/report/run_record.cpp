#include "analysis/report/run_record.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <cmath>
#include <filesystem>
#include <set>

#include "analysis/report/stored_run.h"
#include "comm/ledger/step_traffic.h"
#include "core/error.h"
#include "job/files/run_file_names.h"
#include "job/report/run_files.h"
#include "job/usage/memory_text.h"
#include "job/usage/usage_summary.h"
#include "slurm/sweep.h"

namespace lockstep::report {

namespace {

using trainer::RunEvent;
using trainer::RunSummary;

/// Negative counts are unknown.
double real(std::int64_t count) { return count < 0 ? kUnknown : static_cast<double>(count); }
double real(std::optional<double> value) { return value && std::isfinite(*value) ? *value : kUnknown; }

std::string text(std::int64_t count) { return count < 0 ? "" : std::to_string(count); }
std::string text(std::optional<double> value) {
  if (!value) return "";
  const double size = std::abs(*value);
  return size >= 1e4 && size <= 1e12 ? fmt::format("{:.0f}", *value) : fmt::format("{:.4g}", *value);
}
std::string text(double value) { return std::isnan(value) ? "" : text(std::optional(value)); }

/// Finds out how far a run was at a line. Lines of older runs tell no samples and no time, those of
/// evaluations no epoch.
class Way {
 public:
  /// `batch`: samples of a step, where the run's end tells them.
  explicit Way(double batch) : batch_(batch) {}
  RunPosition at(const RunEvent& line) {
    const double step = real(line.step), samples = real(line.samples), ms = line.step_ms;
    if (std::isfinite(samples)) batch_ = samples / step;
    if (std::isfinite(line.epoch)) epochs_a_step_ = line.epoch / step;
    if (std::isfinite(ms) && step > step_) {
      seconds_ += ms / 1e3 * (step - step_);
      step_ = step;
    }
    if (std::isfinite(line.elapsed_s)) seconds_ = line.elapsed_s;
    return {epochs_a_step_ * step, batch_ * step, seconds_, step};
  }

 private:
  double batch_, epochs_a_step_ = kUnknown;
  double step_ = 0, seconds_ = 0;
};

void read_lines(const std::string& directory, double batch, RunRecord& run) {
  Way way(batch);
  trainer::read_events(directory, [&](const RunEvent& line) {
    if (line.event == "step" && line.sent)
      run.steps.push_back({way.at(line), real(line.loss), line.step_ms, line.rate});
    if (line.event == "evaluation" && !line.eval.empty())
      run.evaluations.push_back(
          {way.at(line), line.eval[0].first, real(std::optional(line.eval[0].second)), line.mode});
    if (line.event == "noise_scale") run.noise.push_back({way.at(line), "", real(line.noise_scale)});
    if (line.event == "throughput")
      run.throughput.push_back({{.step = static_cast<double>(run.steps.size())}, "", line.samples_per_s});
    if (line.event == "save") run.saved_step = line.step;
    if (line.event == "level" && (run.levels.empty() || run.levels.back().second != line.text))
      run.levels.emplace_back(line.step, line.text);
    if (line.event == "note") run.notes.push_back(line.text);
  });
}

void add_fact(const std::string& name, const std::string& value, RunRecord& run) {
  run.facts.emplace_back(name, value);
}

/// What became of train.until.
void add_target(const RunSummary::Target& target, RunRecord& run) {
  run.target = target.until;
  add_fact("target", target.until + (target.reached ? "" : ", not reached"), run);
  if (!target.reached) return;
  const double seconds = std::isnan(target.run_s) ? target.seconds : target.run_s;
  add_fact("steps to the target", text(target.step), run);
  add_fact("seconds to the target", text(seconds), run);
  run.results["steps to " + target.until] = real(target.step);
  run.results["seconds to " + target.until] = seconds;
}

void add_totals(const RunSummary::Totals& totals, RunRecord& run) {
  const auto sent = static_cast<double>(totals.sent_bytes), exact = static_cast<double>(totals.exact_bytes);
  add_fact("bytes sent in the whole run, % of an exact one", fmt::format("{:.3g}", 100 * sent / exact), run);
  add_fact("bytes sent in the whole run",
           fmt::format("{} instead of {}", comm::traffic_amount(sent), comm::traffic_amount(exact)), run);
  if (totals.steady_steps > 0)
    add_fact("bytes sent in the steady steps, % of exact ones",
             fmt::format("{:.3g}", 100 * totals.steady_share), run);
  if (totals.saved_s) add_fact("time saved (an estimate), s", fmt::format("{:.1f}", *totals.saved_s), run);
}

void add_compression(const RunSummary& summary, RunRecord& run) {
  if (summary.totals)
    add_totals(*summary.totals, run);
  else if (summary.compressed_share)
    add_fact(run.of_script ? "bytes sent in one of the last steps, % of uncompressed"
                           : "bytes sent, % of uncompressed",
             fmt::format("{:.3g}", 100 * *summary.compressed_share), run);
  if (const auto& levels = run.levels.empty() ? summary.compression_levels : run.levels; !levels.empty())
    add_fact("compress.name=auto", trainer::levels_text(levels), run);
  if (!summary.audit) return;
  const RunSummary::Audit& audit = *summary.audit;
  add_fact("audited steps", text(audit.steps), run);
  if (!audit.failure.empty()) add_fact("audit failure", audit.failure, run);
  const auto add_largest = [&](const char* label, const auto& shares) {
    const auto largest = std::ranges::max_element(shares, {}, [](const auto& each) { return each.second; });
    if (largest != shares.end() && largest->second > 0)
      add_fact(label, fmt::format("{:.3g} % in {}", 100 * largest->second, largest->first), run);
  };
  add_largest("largest error share", audit.error_shares);
  add_largest("weights that did not learn", audit.lost_weights);
}

void add_results(const RunSummary& summary, RunRecord& run) {
  run.seconds = summary.seconds;
  run.training_loss = real(summary.final_train_loss);
  add_fact("steps", text(summary.steps), run);
  add_fact("ranks", text(std::int64_t{summary.facts.ranks}), run);
  add_fact("model", summary.facts.model, run);
  add_fact("parameters", text(summary.facts.parameters), run);
  add_fact("final training loss", text(summary.final_train_loss), run);
  const std::set<std::string> counts{"correct", "samples", "tokens"};  // which say nothing of quality
  for (const auto& [name, value] : summary.eval) {
    add_fact("evaluation: " + name, text(std::optional(value)), run);
    if (std::isfinite(value) && !counts.contains(name)) run.results[name] = value;
  }
  // The usual step is the median one under some rules of synchronisation and the mean under others.
  const bool has_mean = !std::isnan(summary.mean_samples_per_s);
  const double speed = has_mean ? summary.mean_samples_per_s : summary.samples_per_s;
  if (speed > 0) run.results[kSpeed] = speed;
  if (has_mean) run.median_speed = summary.samples_per_s;
  add_fact(kSpeed, text(speed), run);
  add_fact("median step time, ms", text(summary.step_ms.median), run);
  add_fact("p95 step time, ms", text(summary.step_ms.p95), run);
  add_fact("all-reduce wait per step, ms", text(summary.exposed_comm_ms), run);
  const double bytes = real(summary.wire_bytes_per_step);
  const char* mark = summary.facts.nominal_bytes ? " (nominal)" : "";
  add_fact("sent by rank 0 per step, MB",
           std::isfinite(bytes) ? fmt::format("{:.3g}{}", bytes / 1e6, mark) : "", run);
  if (!summary.facts.compression_pattern.empty())
    add_fact("compressed data sent by", summary.facts.compression_pattern, run);
  add_compression(summary, run);
  if (!summary.facts.simulated_link.empty()) add_fact("simulated link", summary.facts.simulated_link, run);
  add_fact("seconds", text(summary.seconds), run);
  if (summary.target) add_target(*summary.target, run);
  if (summary.energy_j >= 0)
    add_fact("device energy, kJ", fmt::format("{:.4g}", summary.energy_j / 1e3), run);
  if (summary.noise_scale) add_fact("gradient noise scale, samples", text(summary.noise_scale), run);
}

/// Each launch of a script counts its steps and seconds from the start.
void join_launches(std::vector<LoggedStep>& steps) {
  RunPosition earlier{.seconds = 0, .step = 0}, last = earlier;
  for (LoggedStep& step : steps) {
    if (earlier.step + step.at.step <= last.step) earlier = last;
    step.at.step += earlier.step;
    step.at.seconds += earlier.seconds;
    last = step.at;
  }
}

/// From the step log, which covers all launches of the run, also those that were killed.
void add_script_results(const ScriptRecord& script, const RunSummary& summary, RunRecord& run) {
  run.of_script = true;
  run.settings["script"] = fmt::format("{}", fmt::join(script.command, " "));
  join_launches(run.steps);
  std::vector<double> times;
  for (const LoggedStep& step : run.steps)
    if (step.ms > 0) times.push_back(step.ms);
  const auto warm = std::span<const double>(times).subspan(warm_up(times));
  if (!warm.empty()) run.results[kStepTime] = median(warm);
  run.last_step = run.steps.empty() ? 0 : run.steps.back().at.step;
  if (!run.steps.empty()) run.seconds = run.steps.back().at.seconds;
  const auto add_known = [&](const char* name, const std::string& value) {
    if (!value.empty()) add_fact(name, value, run);
  };
  add_known("script", run.settings["script"]);
  add_known("PyTorch", script.torch);
  add_known("ranks", script.ranks > 0 ? std::to_string(script.ranks) : "");
  add_known("device", script.device);
  add_known("backend", script.backend);
  add_known("simulated link", summary.facts.simulated_link);
  add_compression(summary, run);
  add_known("optimizer steps", text(run.last_step));
  if (!run.steps.empty()) run.training_loss = run.steps.back().loss;
  add_known("final training loss", text(run.training_loss));
  double speed = summary.mean_samples_per_s;
  if (!(speed > 0) && !run.throughput.empty()) speed = run.throughput.back().value;
  if (speed > 0) run.results[kSpeed] = speed;
  add_known(kSpeed, text(speed));
  if (!warm.empty()) {
    add_known("median step time, ms", text(median(warm)));
    add_known("mean step time, ms", text(arithmetic_mean(warm).value));
    add_known("p95 step time, ms", text(quantile(warm, 0.95)));
  }
  add_known("seconds to the last step", text(run.seconds));
}

/// The tasks of a sweep are ranked by what the script has written to results.json, or by the training loss.
/// The loss of one batch is too noisy for that, so it is the mean of the last tenth of the steps.
void add_task_results(const std::string& directory, RunRecord& run) {
  run.in_sweep = !slurm::sweep_members(directory + "/..").empty();
  for (const char* file :
       {"/all_results.json", "/results.json"})  // Hugging Face's Trainer writes the first file
    if (const auto results = trainer::read_json_file(directory + file); results.is_object())
      for (const auto& [name, value] : results.items())
        if (value.is_number()) run.results.emplace(name, value.get<double>());
  if (!run.in_sweep) return;
  run.settings.erase("script");
  std::vector<double> losses;
  for (const LoggedStep& step : std::span(run.steps).last((run.steps.size() + 9) / 10))
    if (!std::isnan(step.loss)) losses.push_back(step.loss);
  if (!losses.empty()) run.training_loss = arithmetic_mean(losses).value;
}

void add_diagnosis(const StoredRun& stored, const RunSummary& summary, RunRecord& run) {
  run.live = stored.status;
  if (std::isfinite(summary.phases_ms.other) && run.status == summary.status) {
    run.live.phases_ms = summary.phases_ms;
    run.live.verdict = summary.verdict;
  }
  if (run.saved_step < 0 && run.live.checkpoint) run.saved_step = run.live.checkpoint->step;
  if (run.saved_step >= 0) add_fact("last checkpoint, step", text(run.saved_step), run);
  if (stored.restarts > 0) add_fact("restarts", text(stored.restarts), run);
}

void add_usage(const std::string& directory, RunRecord& run) {
  run.usage = trainer::read_usage(directory);
  for (const auto& [label, text] :
       trainer::usage_lines(trainer::launches_of_last_job(run.usage), {.is_done = run.status == "done"}))
    add_fact(label, text, run);
  // The last sample matters only for a launch that is running, has failed or was killed.
  if (run.usage.empty() || run.usage.back().ended) return;
  const trainer::UsageRecord& launch = run.usage.back();
  add_fact("last memory sample",
           fmt::format("{} on {}, after step {}", trainer::memory_use_text(launch.last), launch.host,
                       launch.last.step),
           run);
  add_fact("of which", trainer::memory_parts_text(launch.last), run);
  add_fact("largest process", trainer::largest_process_text(launch.last), run);
}

}  // namespace

RunRecord read_run(const std::string& directory) {
  namespace fs = std::filesystem;
  if (!is_run_directory(directory))
    throw Error(Fault::config,
                "'" + directory + "' is not a run directory: it has no metrics.jsonl and no summary.json",
                "pass the run directory printed by `lockstep train`, or the directory of a scaling study; "
                "for a job that has not started yet, use `lockstep watch`");
  RunRecord run;
  fs::path path = fs::absolute(directory).lexically_normal();
  if (!path.has_filename()) path = path.parent_path();
  run.name = path.filename();
  const StoredRun stored = read_stored_run(directory);
  const RunSummary summary = stored.summary.value_or(RunSummary());
  const trainer::RunOutcome& outcome = stored.outcome;
  run.status = outcome.status.empty() ? summary.status : outcome.status;
  add_fact("status", run.status, run);
  run.reason = outcome.reason;
  if (!run.reason.empty()) add_fact("reason", run.reason, run);
  run.last_step = real(run.status == "done" ? summary.steps : outcome.step);
  if (stored.summary && !stored.script) add_results(summary, run);
  run.settings = trainer::read_settings(directory);
  read_lines(directory, std::round(summary.samples_per_s * summary.step_ms.median / 1e3), run);
  if (stored.script) {
    for (const std::string& warning : logged_warnings(directory))
      run.notes.push_back("Warning: " + warning + ".");
    add_script_results(*stored.script, summary, run);
    add_task_results(directory, run);
  }
  add_diagnosis(stored, summary, run);
  add_usage(directory, run);
  run.last = read_evaluation(directory + "/" + trainer::kEvaluationFile);
  return run;
}

}  // namespace lockstep::report
