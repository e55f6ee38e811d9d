#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <numeric>

#include "tools/report/chart.h"
#include "tools/report/escape.h"

namespace lockstep::scaling {

namespace {

constexpr double kPaper = 430, kNames = 130, kBarHeight = 22, kBarStep = 30, kFirstBar = 34;

/// Dark and light in turn, so that neighbours differ without colour; text on them is white or black.
struct Fill {
  const char* colour;
  const char* ink;
};
constexpr std::array kFills = {Fill{"#0072b2", "#fff"}, Fill{"#56b4e9", "#000"}, Fill{"#00664b", "#fff"},
                               Fill{"#f0e442", "#000"}, Fill{"#a33f00", "#fff"}, Fill{"#cccccc", "#000"}};

std::string bar_text(const Bar& bar, double y, double scale) {
  std::string text = fmt::format("<text x=\"{:g}\" y=\"{:g}\" text-anchor=\"end\">{}</text>\n", kNames - 8,
                                 y + 15, html_text(bar.name));
  double x = kNames;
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
  for (const Bar& bar : chart.bars) {
    bars += bar_text(bar, y, (kPaper - kNames - 10) / longest);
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
  const std::string title = chart.title + " (" + chart.unit + ")";
  return fmt::format(
             "<svg viewBox=\"0 0 {:g} {:g}\" role=\"img\" aria-label=\"{}\"><text class=\"title\" x=\"8\" "
             "y=\"18\">{}</text>\n",
             kPaper, height, html_text(title), html_text(title)) +
         bars + "</svg>\n";
}

}  // namespace lockstep::scaling
