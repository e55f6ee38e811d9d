#include "analysis/report/diagnosis_page.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <cmath>

#include "analysis/report/chart.h"
#include "analysis/report/diagnosis_text.h"
#include "analysis/report/escape.h"
#include "analysis/report/page.h"

namespace lockstep::report {

namespace {

using trainer::RankStatus;

constexpr std::size_t kRanksInFigure = 8;

std::string rank_name(const RankStatus& rank) {
  constexpr std::size_t kLongestHost = 48;
  return fmt::format("rank {} on {}", rank.rank, rank.host.substr(0, kLongestHost));
}

BarChart phase_chart(const std::string& title) {
  BarChart chart{.title = title, .unit = "ms"};
  for (const auto& [name, value] : kPhaseNames)
    chart.parts.emplace_back(name == "wait" ? "waiting for other ranks" : name);
  return chart;
}

void add_phases(const std::string& name, const trainer::StepPhases& phases, BarChart& chart) {
  if (!(total_ms(phases) > 0)) return;
  Bar& bar = chart.bars.emplace_back(Bar{.name = name});
  for (const auto& phase : kPhaseNames) bar.parts.push_back(std::fmax(phases.*phase.second, 0));
}

std::string rank_figures(const std::vector<RankStatus>& ranks, const std::string& suffix) {
  if (ranks.size() < 2) return "";
  BarChart phases = phase_chart("Slowest ranks" + suffix);
  BarChart caused{.title = "Waiting that they cause" + suffix, .unit = "ms per step"};
  for (const RankStatus& rank : slowest_ranks(ranks, kRanksInFigure)) {
    add_phases(rank_name(rank), rank.phases_ms, phases);
    if (rank.caused_ms > 0) caused.bars.push_back({rank_name(rank), {rank.caused_ms}});
  }
  const std::string which =
      fmt::format("{} of {} ranks, in the last steps.", phases.bars.size(), ranks.size());
  return html_figure(svg(phases), which + " A slow rank waits least.") +
         html_figure(svg(caused), "The mean time for which the other ranks wait for each.");
}

std::string gpu_figure(std::vector<RankStatus> ranks, const std::string& suffix) {
  const std::string caption = "From NVML, in the last steps: " + gpu_text(ranks) + ".";
  const auto gpu_of = [](const RankStatus& rank) { return rank.gpu.value_or(trainer::GpuStatus()); };
  std::erase_if(ranks, [&](const RankStatus& rank) { return !(gpu_of(rank).utilisation >= 0); });
  std::ranges::stable_sort(ranks, {}, [&](const RankStatus& rank) {
    return std::pair(gpu_of(rank).throttled.empty(), gpu_of(rank).utilisation);
  });
  ranks.resize(std::min(ranks.size(), kRanksInFigure));
  BarChart chart{.title = "Throttled and least busy GPUs" + suffix, .unit = "%", .parts = {"busy", "idle"}};
  for (const RankStatus& rank : ranks) {
    const auto [utilisation, reasons] = gpu_of(rank);
    const double busy = std::round(100 * std::min(utilisation, 1.0));
    const std::string note = reasons.empty() ? "" : fmt::format(", throttled: {}", fmt::join(reasons, ", "));
    chart.bars.push_back({rank_name(rank) + note, {busy, 100 - busy}});
  }
  return html_figure(svg(chart), caption);
}

std::string advice_of(const trainer::Verdict& verdict) {
  if (verdict.cause == "unknown" && verdict.text.empty()) return "";
  std::string text = verdict_text(verdict);
  if (const std::string details = trainer::verdict_details(verdict); !details.empty())
    text += details.substr(text.ends_with('.') ? 1 : 0) + ".";
  return "Verdict: " + text + (verdict.remedy.empty() ? "" : " Remedy: " + verdict.remedy);
}

}  // namespace

std::string diagnosis_part(const std::vector<RunRecord>& runs) {
  BarChart steps = phase_chart("Division of a step");
  std::vector<std::string> verdicts;
  std::string figures;
  for (const RunRecord& run : runs) {
    const std::string suffix = runs.size() > 1 ? ": " + run.name : "";
    if (const std::string advice = advice_of(run.live.verdict); !advice.empty())
      verdicts.push_back((runs.size() > 1 ? run.name + ". " : "") + advice);
    add_phases(run.name, run.live.phases_ms, steps);
    figures += rank_figures(run.live.ranks, suffix) + gpu_figure(run.live.ranks, suffix);
  }
  figures =
      html_figure(svg(steps), "The mean over the ranks, without evaluations and checkpoints.") + figures;
  if (verdicts.empty() && figures.empty()) return "";
  return "<h2>Where the time goes</h2>\n" + html_list(verdicts) + "<div class=\"figures\">\n" + figures +
         "</div>\n";
}

std::string diagnosis_lines(const RunRecord& run) {
  constexpr std::size_t kColumns = 100;
  const trainer::StepPhases& phases = run.live.phases_ms;
  std::string text;
  if (total_ms(phases) > 0) {
    Table table{.title = "Division of a step", .headers = {""}, .rows = {{"ms"}, {"share"}}};
    for (const auto& [name, value] : kPhaseNames) {
      table.headers.emplace_back(name);
      table.rows[0].push_back(ms_text(phases.*value));
      table.rows[1].push_back(percent_text(phases.*value / total_ms(phases)));
    }
    text = terminal_table(table) + "\n";
  }
  if (const std::string advice = advice_of(run.live.verdict); !advice.empty()) {
    for (const std::string& line : wrapped_lines(advice, kColumns)) text += terminal_table({line, {}, {}});
    text += '\n';
  }
  return text;
}

}  // namespace lockstep::report
