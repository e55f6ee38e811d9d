#include "analysis/report/watch/screen.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>
#include <map>
#include <set>
#include <sstream>
#include <string_view>

#include "analysis/report/diagnosis_text.h"
#include "analysis/report/watch/figures.h"
#include "core/device/memory.h"
#include "job/usage/memory_text.h"

namespace lockstep::report::watch {

namespace {

constexpr std::size_t kLabelColumns = 12;
constexpr std::size_t kRowsWithoutTerminal = 34;
constexpr std::size_t kMostRowsOfEntry = 4;

std::string counted(std::int64_t count, const std::string& noun) {
  return fmt::format("{} {}{}", count, noun, count == 1 ? "" : "s");
}

std::vector<Text> words_of(const std::string& text, Style style = Style::plain) {
  std::vector<Text> words;
  std::istringstream stream(text);
  for (std::string word; stream >> word;) words.push_back({word, style});
  return words;
}

Text state_text(const RunView& view) {
  const std::string& reason = view.slurm.reason;
  switch (view.state) {
    case RunState::queued:
      return {reason.empty() || reason == "None" ? "queued" : "queued (" + reason + ")", Style::yellow};
    case RunState::stalled:
      return {"running, but no step for " + time_text(view.quiet_s), Style::yellow};
    case RunState::silent:
      if (!view.slurm.state.empty() && view.slurm.over()) return {"ended without a result", Style::red};
      return {"no sign of life for " + time_text(view.quiet_s) + ": probably killed", Style::red};
    default:
      return short_state(view.state);
  }
}

/// The labelled entries at the top of the screen.
class Overview {
 public:
  Overview(const RunView& view, const Display& display, std::size_t curve_rows)
      : view_(view),
        status_(view.status),
        display_(display),
        columns_(std::max(display.columns, 2 * kLabelColumns) - kLabelColumns) {
    add_run();
    add_mistakes();
    if (status_.step > 0) {
      add_progress();
      add_loss(curve_rows);
      add_step();
      add_verdict();
    }
    if (view.usage) add_memory(*view.usage);
    add("GPUs", words_of(gpu_text(status_.ranks)), " ");
    if (!view.directory.empty()) add_checkpoint();
    if (status_.replicated) add_replicated(*status_.replicated);
    add_job();
  }
  std::vector<ScreenLine> lines;

 private:
  void add_line(const std::string& label, ScreenLine line) {
    line.insert(line.begin(), {fmt::format("{:<{}}", label, kLabelColumns), Style::bold});
    lines.push_back(std::move(line));
  }

  /// Ends the last line with an ellipsis, and shortens it if there is no room for one.
  void add_ellipsis() {
    constexpr std::string_view kEllipsis = "...";
    const std::size_t room = kLabelColumns + columns_ - kEllipsis.size();
    std::size_t used = 0;
    for (Text& part : lines.back()) part.text = printable(part.text, room - used, display_.unicode, used);
    lines.back().push_back({std::string(kEllipsis)});
  }

  /// Wraps between the parts. Empty ones are left out. An ellipsis marks a part that is wider than a row, and
  /// an entry that has too many rows.
  void add(const std::string& label, const std::vector<Text>& parts, const std::string& gap = "   ") {
    std::size_t used = 0, rows = 0;
    for (const Text& part : parts) {
      std::size_t width = 0;
      if (printable(part.text, 2 * columns_, display_.unicode, width).empty()) continue;
      if (rows > 0 && used + gap.size() + width <= columns_) {
        lines.back().insert(lines.back().end(), {{gap}, part});
        used += gap.size() + width;
      } else if (rows < kMostRowsOfEntry) {
        add_line(rows++ == 0 ? label : "", {part});
        used = width;
        if (width > columns_) add_ellipsis();
      } else {
        return add_ellipsis();
      }
    }
  }

  void add_run() {
    std::set<std::string> hosts;
    for (const trainer::RankStatus& rank : status_.ranks) hosts.insert(rank.host);
    const std::string size = (view_.ranks > 0 ? counted(view_.ranks, "rank") : "") +
                             (hosts.empty() ? "" : " on " + counted(std::ssize(hosts), "host"));
    add("Run", {state_text(view_), {view_.directory}, {size}, {view_.name}});
    if (view_.state == RunState::done || view_.outcome.status == "running") return;
    add(view_.state == RunState::queued ? "Last exit" : "Reason", words_of(view_.outcome.reason), " ");
    add("Hint", words_of(view_.outcome.hint), " ");
  }

  void add_mistakes() {
    constexpr std::size_t kMostMistakes = 3;
    for (std::size_t i = 0; i < std::min(kMostMistakes, view_.mistakes.size()); ++i) {
      const ScriptMistake& mistake = view_.mistakes[i];
      std::vector<Text> words = words_of(mistake.problem + ".", Style::yellow);
      std::ranges::move(words_of("Hint: " + mistake.hint), std::back_inserter(words));
      add("Warning", words, " ");
      add("", {{"at " + mistake.place, Style::dim}});
    }
  }

  void add_progress() {
    if (const auto total = status_.total_steps) {
      const double fraction = static_cast<double>(status_.step) / static_cast<double>(*total);
      const std::string text =
          fmt::format("step {} of {} ({:.0f} %){}  ", status_.step, *total, std::floor(100 * fraction),
                      view_.eta_s >= 0 ? "   ETA " + time_text(view_.eta_s) : "");
      ScreenLine line = progress_bar(fraction, columns_ - std::min(columns_, text.size()), display_);
      line.insert(line.begin(), {text});
      add_line("Progress", line);
    } else {
      const bool wants_eta = view_.state == RunState::running;
      add("Progress",
          {{fmt::format("step {}{}", status_.step, view_.counts_per_launch ? " of this launch" : "")},
           {wants_eta ? "for an ETA, pass --total-steps" : "", Style::dim}});
    }
    const double speed = status_.samples_per_s;
    add("Throughput",
        {{speed > 0 ? fmt::format("{:.{}f} samples/s", speed, speed < 100 ? 2 : 0) : ""},
         {status_.step_ms > 0 ? ms_text(status_.step_ms) + " ms per step" : ""},
         {status_.evaluation_s >= 1 ? time_text(status_.evaluation_s) + " in evaluation" : ""}});
  }

  void add_loss(std::size_t curve_rows) {
    const auto& history = status_.loss_history;
    const auto curve = curve_of(history, columns_, curve_rows, display_);
    std::vector<Text> parts{{status_.loss ? fmt::format("{:.4g}", *status_.loss) : "unknown"}};
    if (status_.loss && !std::isfinite(*status_.loss)) parts[0].style = Style::red;
    if (const auto& line = view_.evaluation)
      parts.push_back({fmt::format("evaluation at step {}: {} {:.4g}", line->step, line->eval[0].first,
                                   line->eval[0].second)});
    if (!curve.empty())
      parts.push_back({fmt::format("curve from step {}", history.front().first), Style::dim});
    add("Loss", parts);
    for (const ScreenLine& row : curve) add_line("", row);
  }

  void add_step() {
    const double step_ms = total_ms(status_.phases_ms);
    if (!(step_ms > 0)) return;
    add_line("Step", phase_bar(status_.phases_ms, step_ms, columns_, display_));
    add("", phase_legend(status_.phases_ms), "  ");
  }

  void add_verdict() {
    const trainer::Verdict& verdict = status_.verdict;
    const bool is_alarm = verdict.cause != "healthy" && verdict.cause != "unknown";
    if (!view_.simulated_link.empty())
      add("Network", words_of("simulated link of " + view_.simulated_link), " ");
    add("Gradients", words_of(trainer::levels_text(status_.compression_levels)), " ");
    add("Verdict", words_of(verdict_text(verdict), is_alarm ? Style::yellow : Style::plain), " ");
    add("Lines", words_of(trainer::slow_lines_text(verdict)), " ");
    add("Settings", words_of(trainer::observations_text(verdict)), " ");
    add("Remedy", words_of(verdict.remedy), " ");
  }

  void add_memory(const trainer::UsageRecord& usage) {
    constexpr std::size_t kCurveColumns = 36;
    const auto size = [](std::int64_t bytes) { return bytes_text(static_cast<std::size_t>(bytes)); };
    if (usage.history.empty()) return;
    const std::string text = fmt::format("{} of {}, peak {}", size(usage.history.back().second),
                                         size(usage.available_bytes), size(usage.peak_bytes));
    std::vector<Text> parts{{text, usage.last.fraction() >= 0.9 ? Style::yellow : Style::plain}};
    std::vector<trainer::LossHistory::Point> history;
    for (const auto& [seconds, bytes] : usage.history) history.emplace_back(0, static_cast<double>(bytes));
    for (const ScreenLine& row : curve_of(history, kCurveColumns, 1, display_, true))
      parts.push_back(row.front());
    add("Memory", parts);
    if (view_.state == RunState::silent) add("Last sample", words_of(trainer::kill_text(usage)), " ");
  }

  void add_checkpoint() {
    if (!status_.checkpoint)
      return add("Checkpoint", {{view_.outcome.checkpoint.empty() ? "none saved in this launch yet"
                                                                  : view_.outcome.checkpoint}});
    const auto& [step, path, time_s] = *status_.checkpoint;
    add("Checkpoint", {{fmt::format("step {}", step)},
                       {time_s > 0 ? time_text(view_.now_s - time_s) + " ago" : ""},
                       {path}});
  }

  void add_replicated(const trainer::LiveStatus::Checkpoint& save) {
    if (save.step < 0) return add("Replicated", {{"nothing yet, so a lost host may lose all saves"}});
    add("Replicated",
        {{fmt::format("a lost host would return the job to step {} of the training", save.step)},
         {save.path}});
  }

  void add_job() {
    const bool is_live = view_.state == RunState::starting || view_.state == RunState::running ||
                         view_.state == RunState::stalled;
    const double left_s = is_live ? status_.deadline_s - view_.now_s : trainer::kNotRecorded;
    const std::string state = view_.slurm.state.empty() ? "" : " (" + view_.slurm.state + ")";
    add("Job", {{view_.job.empty() ? "" : "Slurm job " + view_.job + state},
                {view_.directory.empty() ? "" : counted(view_.restarts, "restart")},
                {std::isfinite(left_s) ? time_text(left_s) + " left" : ""},
                {view_.eta_s > left_s ? "the time limit comes before the ETA" : "", Style::yellow}});
  }

  const RunView& view_;
  const trainer::LiveStatus& status_;
  const Display& display_;
  std::size_t columns_;  ///< after the labels
};

}  // namespace

Text short_state(RunState state) {
  static const std::map<RunState, Text> kTexts{
      {RunState::queued, {"queued", Style::yellow}},  {RunState::starting, {"starting", Style::yellow}},
      {RunState::running, {"running", Style::green}}, {RunState::stalled, {"stalled", Style::yellow}},
      {RunState::silent, {"silent", Style::red}},     {RunState::stopped, {"stopped", Style::yellow}},
      {RunState::failed, {"failed", Style::red}},     {RunState::done, {"done", Style::green}}};
  return kTexts.at(state);
}

std::vector<ScreenLine> screen_of(const RunView& view, const Display& display) {
  constexpr std::size_t kRowsPerCurveRow = 8, kMostRanks = 16, kMostOutput = 12, kRowsOfHeadings = 2;
  const std::size_t rows = display.rows > 0 ? display.rows : kRowsWithoutTerminal;
  std::vector<ScreenLine> lines =
      Overview(view, display, std::max<std::size_t>(rows / kRowsPerCurveRow, 2) - 1).lines;
  const auto spare = [&] { return rows - std::min(rows, lines.size()); };

  const std::vector<trainer::RankStatus>& ranks = view.status.ranks;
  if (!ranks.empty() && spare() > kRowsOfHeadings && total_ms(view.status.phases_ms) > 0) {
    const std::size_t room = spare() - kRowsOfHeadings;
    const std::size_t shown =
        std::min(kMostRanks, view.output.empty() || room <= 4 ? room : (2 * room + 2) / 3);
    lines.push_back({{"Slowest ranks", Style::bold},
                     {"  ms per step; causes = how long the others wait for this rank", Style::dim}});
    std::ranges::move(rank_table(ranks, shown, display), std::back_inserter(lines));
  }
  if (!view.output.empty() && spare() > 1) {
    const std::size_t shown = std::min({kMostOutput, spare() - 1, view.output.size()});
    lines.push_back({{"Output of rank 0", Style::bold}});
    for (std::size_t line = view.output.size() - shown; line < view.output.size(); ++line)
      lines.push_back({{"  " + view.output[line]}});
  }
  return lines;
}

}  // namespace lockstep::report::watch
