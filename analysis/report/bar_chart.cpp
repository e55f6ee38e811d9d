#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <numeric>

#include "analysis/report/chart.h"
#include "analysis/report/escape.h"

namespace lockstep::report {

namespace {

constexpr double kPaper = 430, kNames = 130, kBarHeight = 22, kBarStep = 30, kFirstBar = 34;
constexpr double kTotals = 44;  ///< room for the total after the longest bar

/// Dark and light in turn, so that neighbours differ without colour; text on them is white or black.
struct Fill {
  const char* colour;
  const char* ink;
};
constexpr std::array kFills = {Fill{"#0072b2", "#fff"}, Fill{"#56b4e9", "#000"}, Fill{"#00664b", "#fff"},
                               Fill{"#f0e442", "#000"}, Fill{"#a33f00", "#fff"}, Fill{"#e69f00", "#000"},
                               Fill{"#cccccc", "#000"}, Fill{"#555555", "#fff"}};

/// A longer name does not fit to the left of its bar.
constexpr std::size_t kLongestBarName = 17, kBarNameColumns = 58;

std::string bar_text(const Bar& bar, double x, double y, double scale) {
  std::string text;
  for (std::size_t part = 0; part < bar.parts.size(); ++part) {
    const Fill& fill = kFills[part % kFills.size()];
    const double width = bar.parts[part] * scale;
    text += fmt::format(
        "<rect x=\"{:.1f}\" y=\"{:g}\" width=\"{:.1f}\" height=\"{:g}\" fill=\"{}\" stroke=\"#fff\"/>", x, y,
        width, kBarHeight, fill.colour);
    const std::string label = fmt::format("{:.3g}", bar.parts[part]);
    const bool is_whole =
        std::ranges::count(bar.parts, 0.0) + 1 == std::ssize(bar.parts);  // the total follows
    if (width > 8.0 * static_cast<double>(label.size()) && !is_whole)
      text += fmt::format("<text x=\"{:.1f}\" y=\"{:g}\" text-anchor=\"middle\" style=\"fill:{}\">{}</text>",
                          x + width / 2, y + 15, fill.ink, label);
    x += width;
  }
  const double total = std::accumulate(bar.parts.begin(), bar.parts.end(), 0.0);
  return text + fmt::format("<text x=\"{:.1f}\" y=\"{:g}\">{:.{}f}</text>\n", x + 4, y + 15, total,
                            total < 100 ? 1 : 0);
}

/// An axis from 0 to `longest` that begins at `left`, with its label.
std::string bar_axis(const std::string& unit, double longest, double left, double y, double scale) {
  std::string text = fmt::format("<path d=\"M{:g} {:g}h{:.1f}\" stroke=\"#555\"/>", left, y, longest * scale);
  const double step = round_step(longest);
  for (int tick = 0; tick * step <= longest; ++tick)
    text += fmt::format(
        "<path d=\"M{0:.1f} {1:g}v4\" stroke=\"#555\"/><text x=\"{0:.1f}\" y=\"{2:g}\" "
        "text-anchor=\"middle\">{3:g}</text>",
        left + tick * step * scale, y, y + 16, tick * step);
  return text + fmt::format("<text x=\"{:.1f}\" y=\"{:g}\" text-anchor=\"middle\">{}</text>\n",
                            left + longest * scale / 2, y + 32, html_text(unit));
}

}  // namespace

std::string svg(const BarChart& chart) {
  double longest = 0;
  for (const Bar& bar : chart.bars)
    longest = std::max(longest, std::accumulate(bar.parts.begin(), bar.parts.end(), 0.0));
  if (longest <= 0) return "";
  double y = kFirstBar;
  std::string bars;
  const bool above =
      std::ranges::any_of(chart.bars, [](const Bar& bar) { return bar.name.size() > kLongestBarName; });
  const double left = above ? 10 : kNames, scale = (kPaper - left - kTotals) / longest;
  for (const Bar& bar : chart.bars) {
    for (const std::string& line : wrapped_lines(bar.name, kBarNameColumns)) {
      bars +=
          fmt::format("<text x=\"{:g}\" y=\"{:g}\" text-anchor=\"{}\">{}</text>\n", above ? left : left - 8,
                      y + (above ? 10 : 15), above ? "start" : "end", html_text(line));
      if (above) y += 15;
    }
    bars += bar_text(bar, left, y, scale);
    y += kBarStep;
  }
  bars += bar_axis(chart.unit, longest, left, y - 2, scale);
  y += 40;
  for (std::size_t part = 0; part < chart.parts.size(); ++part) {
    const std::size_t line = part / 2;
    const double x = 10 + static_cast<double>(part % 2) * 200, top = y + 4 + 20 * static_cast<double>(line);
    bars += fmt::format(
        "<rect x=\"{:g}\" y=\"{:g}\" width=\"13\" height=\"13\" fill=\"{}\" stroke=\"#555\"/><text "
        "x=\"{:g}\" y=\"{:g}\">{}</text>\n",
        x, top, kFills[part % kFills.size()].colour, x + 19, top + 11, html_text(chart.parts[part]));
  }
  const std::size_t lines = (chart.parts.size() + 1) / 2;
  const double height = y + 10 + 20 * static_cast<double>(lines);
  return svg_element(chart.title, bars, height, chart.note);
}

}  // namespace lockstep::report
