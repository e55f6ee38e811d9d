#include "trainer/report/run_log.h"

#include <unistd.h>

#include <algorithm>
#include <cmath>
#include <numeric>
#include <optional>
#include <utility>

#include "comm/compress/patterns/pattern.h"
#include "core/hash.h"
#include "core/system/host_clock.h"
#include "core/system/log.h"
#include "core/system/output.h"
#include "job/files/line_file.h"
#include "job/files/line_reader.h"
#include "job/files/run_file_names.h"
#include "trainer/metric/criterion.h"
#include "trainer/report/evaluation_file.h"
#include "trainer/report/goodput.h"
#include "trainer/report/log_lines.h"
#include "trainer/report/progress.h"
#include "trainer/report/progress_line.h"
#include "trainer/report/step_statistics.h"
#include "trainer/report/terminal.h"

namespace lockstep::trainer {

namespace {

/// "by staleness: 0: 1, 1: 4, 2-3: 310, 4-7: 85; maximum 6".
std::string staleness_text(const std::vector<std::int64_t>& histogram) {
  std::string text;
  for (std::int64_t from = 0, to = 1; from < std::ssize(histogram); from = std::exchange(to, 2 * to)) {
    const std::int64_t count =
        std::reduce(histogram.begin() + from, histogram.begin() + std::min(to, std::ssize(histogram)));
    if (count > 0)
      text += fmt::format("{}{}{}: {}", text.empty() ? "" : ", ", from,
                          to > from + 1 ? fmt::format("-{}", to - 1) : "", count);
  }
  return fmt::format("by staleness: {}; maximum {}", text, histogram.size() - 1);
}

class TerminalLog final : public RunLog {
 public:
  TerminalLog(const std::string& directory, std::int64_t log_every, bool quiet)
      : directory_(directory),
        log_every_(log_every),
        live_(!quiet && isatty(STDOUT_FILENO) != 0 && isatty(STDERR_FILENO) != 0) {
    if (!quiet) terminal_.emplace();
  }

  void start(const RunFacts& facts) override {
    facts_ = facts;
    started_s_ = now_s();
    keep_lines_before(facts.first_step);
    launches_.emplace(directory_, facts.first_step, facts.startup_s);
    metrics_.open(directory_ + "/" + kMetricsFile);
    if (!facts.config.empty() && replace_file_durably(directory_ + "/" + kConfigFile, facts.config))
      log::warn("cannot update {}/config.yaml", directory_);
    print("model    " + model_text(facts));
    print("data     " + facts.data + ", " + std::to_string(facts.steps_per_epoch) +
          (facts.steps_per_epoch == 1 ? " step an epoch" : " steps an epoch"));
    for (const std::string& line : facts.data_lines) print(line);
    print("ranks    " + std::to_string(facts.ranks) + " using " + facts.world +
          "; all-reduce algorithm: " + facts.schedule + ", compression: " + facts.compressor +
          ", gradient buckets: " + std::to_string(facts.buckets));
    if (!facts.compression_pattern.empty())
      print("traffic  compressed data is sent by: " + facts.compression_pattern);
    if (facts.nominal_bytes)
      print("traffic  bytes sent are nominal: the library's collectives count as ring algorithms");
    print(fmt::format("batch    {0}{1} samples per step over all ranks, microbatch size {0}{2}",
                      facts.batch_varies ? "about " : "", facts.global_batch, facts.microbatch));
    if (!facts.recipe.empty()) print("recipe   " + facts.recipe);
    if (!facts.evaluation.empty()) print("evaluate " + facts.evaluation);
    print("steps    " + std::to_string(facts.first_step) + " to " + std::to_string(facts.steps) +
          "; run directory " + directory_);
    if (terminal_) terminal_->set_progress(facts.first_step, facts.steps);
  }

  void step(const StepRecord& record) override {
    const StepResult& result = record.result;
    figures_.note(result, record.seconds, result.step == facts_.first_step);
    facts_.more_samples += record.more_samples;
    more_samples_ += record.more_samples;
    ++steps_;
    if (terminal_) terminal_->set_progress(result.step + 1, facts_.steps);
    summary_.final_train_loss = result.loss;
    if (launches_) launches_->add(result.step + 1, record.seconds);
    const bool logged = has_line(result.step, log_every_, facts_);
    if (logged) {
      put_with_time(step_line(record, facts_));
      losses_.push_back(result.loss);
    }
    const bool due = result.step + 1 == facts_.steps || elapsed_s() >= shown_s_ + kLiveEvery_s;
    // The next step would end too late to report progress.
    const bool overdue = elapsed_s() + record.seconds >= shown_s_ + kSilentAtMost_s;
    if (live_ ? due : logged || overdue) show_progress(record);
  }

  void evaluation(std::int64_t step, const Evaluation& evaluation, bool best) override {
    const bool implied = evaluation.values.empty() ||
                         known_direction(evaluation.values.front().first) == evaluation.larger_is_better;
    const RunEvent line{.event = "evaluation",
                        .step = step,
                        .eval = evaluation.values,
                        .best = best,
                        .mode = implied ? "" : direction_text(evaluation.larger_is_better),
                        .seconds = evaluation.seconds};
    remember(line);
    if (launches_) launches_->add(step, evaluation.seconds);
    put_with_time(line);
    const std::string refusal = write_evaluation(directory_, "step-" + std::to_string(step), evaluation);
    if (!refusal.empty()) log::warn("cannot write {}/evaluation.json: {}", directory_, refusal);
    print("eval     step " + std::to_string(step) + ": " + text(evaluation) + (best ? "  (best)" : ""));
  }

  void statistic(std::int64_t step, const std::string& event, const NamedValues& values) override {
    put({.event = event, .step = step, .values = values});
  }

  void checkpoint(std::int64_t step, const std::string& path, double seconds) override {
    put({.event = "checkpoint", .step = step, .path = path, .seconds = seconds});
    log::debug("checkpoint {} in {:.2f} s", path, seconds);
  }

  void note(std::string_view sentence) override {
    constexpr std::string_view kWarning = "warning: ";
    print(sentence.starts_with(kWarning) ? "warning  " + std::string(sentence.substr(kWarning.size()))
                                         : "note     " + std::string(sentence));
    if (metrics_.is_open()) put({.event = "note", .text = std::string(sentence)});
  }

  void finish(const RunEnd& end) override {
    const double per_second = speed_at(figures_.usual_ms());
    const double here_s = elapsed_s(), seconds = before_s_ + here_s;
    const Goodput goodput = launches_ ? launches_->goodput() : Goodput{};
    write_summary(end, per_second, seconds, goodput);
    print(fmt::format("{} after {} steps in {}", end.status, end.steps, duration_text(seconds)) +
          (figures_.timed() ? speed_text(per_second) : "") +
          (facts_.simulated_link.empty() ? "" : " (simulated link)"));
    if (end.compressed_share) note(comm::compressed_share_text(facts_.compressor, *end.compressed_share));
    if (goodput.restarts > 0)
      print(fmt::format("goodput  {:.1f} % with {} restart(s) and {} lost step(s)", 100 * goodput.fraction,
                        goodput.restarts, goodput.lost_steps));
    if (end.target) print("target   " + target_text(*end.target));
    if (!end.staleness.empty()) print("updates  " + staleness_text(end.staleness));
    if (!end.diagnosis.verdict.text.empty()) print("verdict  " + verdict_line(end.diagnosis.verdict));
    print("hash     parameters " + hash_text(end.parameter_hash) +
          (end.state_hash == 0 ? "" : ", buffers " + hash_text(end.state_hash)));
    print("results  " + directory_ + "/summary.json, metrics.jsonl, " +
          (end.checkpoint.empty() ? "no checkpoint" : end.checkpoint));
  }

 private:
  /// What a terminal shows changes at most so often.
  static constexpr double kLiveEvery_s = 0.25, kSilentAtMost_s = 25;

  [[nodiscard]] double elapsed_s() const { return now_s() - started_s_; }
  /// With the time that the run took up to here, also before it was resumed.
  void put_with_time(RunEvent line) {
    line.elapsed_s = before_s_ + elapsed_s();
    put(line);
  }
  /// A line of metrics.jsonl. On a full disk the run goes on, and the line waits.
  void put(const RunEvent& line) {
    const std::string refusal = metrics_.put(JsonFields::write(line).dump());
    if (!refusal.empty() && !waits_)
      print("note     cannot write " + directory_ + "/metrics.jsonl: " + refusal +
            "; training continues and its lines are buffered");
    waits_ = !refusal.empty();
  }
  /// Samples a second.
  [[nodiscard]] double speed_at(double step_ms) const {
    const double more = steps_ > 0 ? static_cast<double>(more_samples_) / static_cast<double>(steps_) : 0;
    return step_ms > 0 ? 1e3 * (static_cast<double>(facts_.global_batch) + more) / step_ms : 0;
  }
  [[nodiscard]] std::string throughput_text(double samples_per_s) const {
    const double rate = samples_per_s * facts_.units_per_sample;
    return fmt::format("{:.{}f} {}/s", rate, rate < 10 ? 2 : 0, facts_.unit);
  }
  [[nodiscard]] std::string speed_text(double per_second) const {
    const std::string wait =
        facts_.ranks > 1 ? fmt::format(", communication wait {:.1f} ms per step", figures_.exposed_ms()) : "";
    return fmt::format(": {:.1f} ms per step (p95 {:.1f}), {}{}", figures_.median_ms(), figures_.p95_ms(),
                       throughput_text(per_second), wait);
  }
  void write_summary(const RunEnd& end, double per_second, double seconds, const Goodput& goodput) {
    RunSummary summary = summary_;
    summary.status = end.status;
    summary.steps = end.steps;
    summary.samples = facts_.samples_after(end.steps);
    summary.facts = facts_;
    if (figures_.timed()) {
      summary.samples_per_s = per_second;
      summary.mean_samples_per_s = speed_at(figures_.mean_ms());
      summary.step_ms = {figures_.median_ms(), figures_.p95_ms()};
      summary.exposed_comm_ms = figures_.exposed_ms();
    }
    summary.phases_ms = end.diagnosis.phases_ms;
    summary.verdict = end.diagnosis.verdict;
    summary.stragglers = end.diagnosis.stragglers;
    summary.wire_bytes_per_step = static_cast<std::int64_t>(figures_.wire_bytes(end.unreported_bytes));
    summary.wire_bytes_total = end.wire_bytes;
    summary.seconds = seconds;
    summary.restarts = goodput.restarts;
    summary.lost_steps = goodput.lost_steps;
    summary.goodput = goodput.fraction;
    summary.parameter_hash = hash_text(end.parameter_hash);
    summary.state_hash = hash_text(end.state_hash);
    summary.checkpoint = end.checkpoint;
    summary.staleness_histogram = end.staleness;
    summary.energy_j = end.energy_j;
    summary.microbatches_per_rank = end.split;
    summary.noise_scale = end.noise_scale;
    summary.compressed_share = end.compressed_share;
    summary.unused_settings = end.unused_settings;
    if (end.target) {
      const auto& [until, reached, spent] = *end.target;
      summary.target = {until, reached, end.steps, spent.total(), spent.total() - spent.start, spent};
    }
    if (!replace_text(directory_ + "/" + kSummaryFile, JsonFields::text(summary)))
      print("note     cannot write " + directory_ + "/" + kSummaryFile);
  }
  void print(const std::string& line) {
    if (terminal_) terminal_->print(line);
  }

  /// Also replays the lines up to the checkpoint, so that a resumed run has a summary of the whole run.
  void remember(const RunEvent& line) {
    if (!std::isnan(line.elapsed_s)) before_s_ = line.elapsed_s;
    if (line.event == "step") summary_.final_train_loss = line.loss;
    if (line.event == "evaluation") summary_.eval = line.eval;
    if (line.best && !line.eval.empty()) summary_.best = {line.step, line.eval[0].first, line.eval[0].second};
  }

  /// A resumed run repeats the steps after its checkpoint: their old lines go.
  void keep_lines_before(std::int64_t first_step) {
    const std::string path = directory_ + "/" + kMetricsFile;
    std::string kept;
    const auto keep = [&](const TextLine& line, std::size_t /*offset*/) {
      RunEvent parsed;
      if (!JsonFields::read(parse_json<LogLine>(line.text), parsed) || parsed.step > first_step) return;
      remember(parsed);
      kept += line.text + "\n";
    };
    if (for_each_line(path, keep)) replace_text(path, kept);
  }

  void show_progress(const StepRecord& record) {
    const StepResult& result = record.result;
    const std::int64_t done = result.step + 1;
    const double left = seconds_left(elapsed_s(), facts_.first_step, done, facts_.steps);
    const std::size_t columns = live_ ? terminal_columns() : std::string::npos;
    const std::vector<LinePart> parts{
        {fmt::format("step {:6d}/{}", done, facts_.steps), 0},
        {live_ && blocks_ ? sparkline(losses_, std::min<std::size_t>(24, columns / 4)) : "", 3},
        {fmt::format("loss {:.4f}", result.loss), 1},
        {fmt::format("lr {:.2e}", result.rate), 6},
        {fmt::format("{:.1f} ms", 1e3 * record.seconds), 5},
        {throughput_text(static_cast<double>(facts_.global_batch + record.more_samples) / record.seconds), 4},
        {"ETA " + duration_text(left) +
             (std::isinf(record.job_left_s) ? "" : ", time limit in " + duration_text(record.job_left_s)),
         2}};
    shown_s_ = elapsed_s();
    if (!live_) return print(fitted_line(parts, columns));
    if (terminal_) terminal_->overwrite(fitted_line(parts, columns - 1));
  }

  std::string directory_;
  std::int64_t log_every_;
  std::optional<Terminal> terminal_;  ///< none if the log is quiet
  bool live_;                         ///< a terminal; mpirun gives ranks a pseudo-terminal for stdout alone
  bool blocks_ = terminal_knows_blocks();
  RunFacts facts_;
  double started_s_ = 0;
  LineFile metrics_;
  std::optional<LaunchLog> launches_;
  std::vector<float> losses_;                  ///< of logged steps
  double before_s_ = 0;                        ///< that the run took before it was resumed
  double shown_s_ = -1;                        ///< when the terminal was told last
  bool waits_ = false;                         ///< the disk takes no lines, and that was said
  std::int64_t steps_ = 0, more_samples_ = 0;  ///< since start()
  StepStatistics figures_;
  RunSummary summary_;  ///< until the end, only the last loss and the evaluations
};

}  // namespace

std::unique_ptr<RunLog> make_run_log(const std::string& directory, std::int64_t log_every, bool quiet) {
  return std::make_unique<TerminalLog>(directory, log_every, quiet);
}

}  // namespace lockstep::trainer
