#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <numeric>

#include "tools/report/chart.h"
#include "tools/report/escape.h"

namespace lockstep::report {

namespace {

constexpr double kPaper = 430, kNames = 130, kBarHeight = 22, kBarStep = 30, kFirstBar = 34;

/// Dark and light in turn, so that neighbours differ without colour; text on them is white or black.
struct Fill {
  const char* colour;
  const char* ink;
};
constexpr std::array kFills = {Fill{"#0072b2", "#fff"}, Fill{"#56b4e9", "#000"}, Fill{"#00664b", "#fff"},
                               Fill{"#f0e442", "#000"}, Fill{"#a33f00", "#fff"}, Fill{"#e69f00", "#000"},
                               Fill{"#cccccc", "#000"}};

/// A longer name does not fit to the left of its bar.
constexpr std::size_t kLongestBarName = 17;

std::string bar_text(const Bar& bar, double x, double y, double scale) {
  std::string text;
  for (std::size_t part = 0; part < bar.parts.size(); ++part) {
    const Fill& fill = kFills[part % kFills.size()];
    const double width = bar.parts[part] * scale;
    text += fmt::format(
        "<rect x=\"{:.1f}\" y=\"{:g}\" width=\"{:.1f}\" height=\"{:g}\" fill=\"{}\" stroke=\"#fff\"/>", x, y,
        width, kBarHeight, fill.colour);
    const std::string label = fmt::format("{:.3g}", bar.parts[part]);
    if (width > 8.0 * static_cast<double>(label.size()))
      text += fmt::format("<text x=\"{:.1f}\" y=\"{:g}\" text-anchor=\"middle\" style=\"fill:{}\">{}</text>",
                          x + width / 2, y + 15, fill.ink, label);
    x += width;
  }
  return text + "\n";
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
  const double left = above ? 10 : kNames;
  for (const Bar& bar : chart.bars) {
    bars += fmt::format("<text x=\"{:g}\" y=\"{:g}\" text-anchor=\"{}\">{}</text>\n", above ? left : left - 8,
                        y + (above ? 10 : 15), above ? "start" : "end", html_text(bar.name));
    if (above) y += 15;
    bars += bar_text(bar, left, y, (kPaper - left - 10) / longest);
    y += kBarStep;
  }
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
  return svg_element(chart.title + " (" + chart.unit + ")", bars, height, chart.note);
}

}  // namespace lockstep::report
