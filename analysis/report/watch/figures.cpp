#include "analysis/report/watch/figures.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <array>
#include <cmath>

#include "analysis/report/diagnosis_text.h"

namespace lockstep::report::watch {

namespace {

using trainer::RankStatus;

constexpr std::array kPhaseStyles{Style::yellow, Style::cyan,    Style::blue,
                                  Style::red,    Style::magenta, Style::dim};
constexpr std::string_view kPhaseInitials = "DFBWO.";

std::string repeated(std::string_view glyph, std::size_t count) {
  std::string text;
  while (count-- > 0) text += glyph;
  return text;
}

/// NaN gives 0.
std::size_t cells_for(double fraction, std::size_t cells) {
  return static_cast<std::size_t>(
      std::lround(std::fmin(std::fmax(fraction, 0), 1) * static_cast<double>(cells)));
}

/// The mean of the points that each column covers.
std::vector<double> column_values(const std::vector<trainer::LossHistory::Point>& history,
                                  std::size_t columns) {
  std::vector<double> values;
  for (std::size_t column = 0; column < columns; ++column) {
    const std::size_t from = column * history.size() / columns;
    const std::size_t to = std::max(from + 1, (column + 1) * history.size() / columns);
    double& mean = values.emplace_back();
    for (std::size_t point = from; point < to; ++point)
      mean += history[point].second / static_cast<double>(to - from);
  }
  return values;
}

/// `phases` are indices into kPhaseNames.
ScreenLine rank_row(const RankStatus& rank, std::size_t host_columns, const std::vector<std::size_t>& phases,
                    const Display& display) {
  std::size_t used = 0;
  std::string text =
      fmt::format("{:>5} {}", rank.rank, printable(rank.host, host_columns, display.unicode, used));
  text += fmt::format("{:{}} {:>7}", "", host_columns - used, ms_text(rank.caused_ms));
  for (const std::size_t phase : phases) {
    const auto& [name, value] = kPhaseNames.at(phase);
    text += fmt::format(" {:>{}}", ms_text(rank.phases_ms.*value), std::max<std::size_t>(5, name.size()));
  }
  return {{text}};
}

ScreenLine gpu_cells(const RankStatus& rank, std::size_t columns) {
  const trainer::GpuStatus gpu = rank.gpu.value_or(trainer::GpuStatus());
  return {{fmt::format(" {:>5}", percent_text(gpu.utilisation))},
          {fmt::format(" {:<{}}", fmt::format("{}", fmt::join(gpu.throttled, ",")), columns), Style::yellow}};
}

}  // namespace

ScreenLine progress_bar(double fraction, std::size_t columns, const Display& display) {
  const std::size_t full = cells_for(fraction, columns);
  return {{repeated(display.unicode ? "█" : "#", full), Style::green},
          {repeated(display.unicode ? "░" : "-", columns - full), Style::dim}};
}

ScreenLine phase_bar(const trainer::StepPhases& phases, double full_ms, std::size_t columns,
                     const Display& display) {
  ScreenLine bar;
  double sum_ms = 0;
  std::size_t drawn = 0;
  for (std::size_t phase = 0; phase < kPhaseNames.size(); ++phase) {
    sum_ms += std::fmax(phases.*kPhaseNames.at(phase).second, 0);
    const std::size_t end = std::max(drawn, cells_for(sum_ms / full_ms, columns));
    const std::string_view glyph = display.colour && display.unicode ? "█" : kPhaseInitials.substr(phase, 1);
    bar.push_back({repeated(glyph, end - drawn), kPhaseStyles.at(phase)});
    drawn = end;
  }
  return bar;
}

std::vector<Text> phase_legend(const trainer::StepPhases& phases) {
  std::vector<Text> legend;
  for (std::size_t phase = 0; phase < kPhaseNames.size(); ++phase) {
    const auto& [name, value] = kPhaseNames.at(phase);
    const double ms = phases.*value;
    if (ms >= 0)
      legend.push_back({fmt::format("{} {} ms ({})", name, ms_text(ms), percent_text(ms / total_ms(phases))),
                        kPhaseStyles.at(phase)});
  }
  return legend;
}

std::vector<ScreenLine> curve_of(const std::vector<trainer::LossHistory::Point>& history, std::size_t columns,
                                 std::size_t rows, const Display& display, bool from_zero) {
  constexpr std::array kBlocks{" ", "▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"};
  constexpr std::array kAscii{" ", "_", "_", ".", "-", "-", "=", "=", "#"};
  constexpr std::size_t kEighths = 8, kAxisColumns = 11;
  if (history.size() < 2 || columns < kAxisColumns + 2) return {};
  const std::vector<double> values = column_values(history, columns - kAxisColumns);
  const double low = from_zero ? 0 : std::ranges::min(values), high = std::ranges::max(values);
  std::vector<ScreenLine> curve;
  for (std::size_t row = rows; row-- > 0;) {
    std::string text;
    for (const double value : values) {
      const std::size_t height = 1 + cells_for((value - low) / (high - low), rows * kEighths - 1);
      const std::size_t part = std::clamp(height, row * kEighths, (row + 1) * kEighths) - row * kEighths;
      text += (display.unicode ? kBlocks : kAscii).at(part);
    }
    const bool labelled = rows > 1 && (row == 0 || row == rows - 1);
    curve.push_back(
        {{text, Style::cyan}, {labelled ? fmt::format(" {:.4g}", row == 0 ? low : high) : "", Style::dim}});
  }
  return curve;
}

std::vector<ScreenLine> rank_table(const std::vector<RankStatus>& ranks, std::size_t most,
                                   const Display& display) {
  constexpr std::size_t kWide = 120, kNarrowestBar = 10;
  const std::vector<RankStatus> slowest = slowest_ranks(ranks, most);
  const bool has_gpus =
      std::ranges::any_of(slowest, [](const RankStatus& rank) { return rank.gpu.has_value(); });
  const bool is_wide = display.columns >= kWide;
  std::vector<std::size_t> phases{0, 1, 2, 3, 4, 5};
  if (has_gpus && !is_wide) phases.resize(4);
  std::size_t host_columns = 4;
  double longest_ms = 0;
  for (const RankStatus& rank : slowest) {
    host_columns = std::max(host_columns, std::min<std::size_t>(rank.host.size(), is_wide ? 28 : 19));
    longest_ms = std::fmax(longest_ms, total_ms(rank.phases_ms));
  }
  const std::size_t reason_columns = is_wide ? 22 : 9;
  std::string header = fmt::format(" rank {:<{}}  causes", "host", host_columns);
  for (const std::size_t phase : phases) header += fmt::format(" {:>5}", kPhaseNames.at(phase).first);
  if (has_gpus) header += fmt::format("   GPU {:<{}}", "throttled", reason_columns);

  std::vector<ScreenLine> table{{{header, Style::dim}}};
  for (const RankStatus& rank : slowest) {
    ScreenLine& row = table.emplace_back(rank_row(rank, host_columns, phases, display));
    if (has_gpus) std::ranges::move(gpu_cells(rank, reason_columns), std::back_inserter(row));
    if (display.columns < header.size() + 2 + kNarrowestBar) continue;
    row.push_back({"  "});
    std::ranges::move(phase_bar(rank.phases_ms, longest_ms, display.columns - header.size() - 2, display),
                      std::back_inserter(row));
  }
  return table;
}

}  // namespace lockstep::report::watch
