#include "tools/report/chart.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <cmath>
#include <limits>

#include "tools/report/escape.h"

namespace lockstep::scaling {

namespace {

constexpr std::array kColours = {"#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#000000"};
constexpr std::array kDashes = {"none", "7 3", "2 3", "9 3 2 3", "4 2", "12 4", "1 2"};

constexpr double kWidth = 430, kHeight = 270, kLeft = 58, kRight = 22, kTop = 34, kBottom = 46;

/// Intervals of few launches can be endless: no more than so many times their value is drawn.
constexpr double kMostAbove = 1.5;

std::string opening(const std::string& title, double height) {
  return fmt::format(
      "<svg viewBox=\"0 0 {:g} {:g}\" role=\"img\" aria-label=\"{}\"><text class=\"title\" x=\"8\" "
      "y=\"18\">{}</text>\n",
      kWidth, height, html_text(title), html_text(title));
}

/// 1, 2 or 5 times a power of ten, so that `span` has about five steps.
double round_step(double span) {
  const double rough = span / 5, power = std::pow(10, std::floor(std::log10(rough)));
  for (const double factor : {1.0, 2.0, 5.0})
    if (rough <= factor * power) return factor * power;
  return 10 * power;
}

/// Where values lie on the paper.
struct Axis {
  double low = 0, high = 1;
  double from = 0, to = 1;  ///< paper
  std::vector<double> ticks;
  bool logarithmic = false;
  [[nodiscard]] double at(double value) const {
    const double part =
        logarithmic ? std::log(value / low) / std::log(high / low) : (value - low) / (high - low);
    return from + part * (to - from);
  }
};

Axis linear_axis(double low, double high, double from, double to) {
  if (!(high > low)) high = low + std::max(1.0, std::abs(low));
  const double step = round_step(high - low);
  Axis axis{
      .low = std::floor(low / step) * step, .high = std::ceil(high / step) * step, .from = from, .to = to};
  for (int i = 0; axis.low + i * step <= axis.high + step / 2; ++i) axis.ticks.push_back(axis.low + i * step);
  return axis;
}

/// Room at both ends, so that the first mark does not lie on the axis.
Axis logarithmic_axis(std::vector<double> ticks, double from, double to) {
  const double room = ticks.front() == ticks.back() ? 2 : std::pow(ticks.back() / ticks.front(), 0.05);
  return {ticks.front() / room, ticks.back() * room, from, to, std::move(ticks), true};
}

struct Range {
  double low = std::numeric_limits<double>::infinity(), high = -low;
  void take(double value) {
    if (!std::isfinite(value)) return;
    low = std::min(low, value);
    high = std::max(high, value);
  }
};

std::string axes(const LineChart& chart, const Axis& x, const Axis& y) {
  std::string text;
  for (const double tick : y.ticks)
    text += fmt::format(
        "<line class=\"grid\" x1=\"{:.1f}\" x2=\"{:.1f}\" y1=\"{:.1f}\" y2=\"{:.1f}\"/><text x=\"{:.1f}\" "
        "y=\"{:.1f}\" text-anchor=\"end\">{:g}</text>\n",
        x.from, x.to, y.at(tick), y.at(tick), x.from - 6, y.at(tick) + 4, std::abs(tick) < 1e-12 ? 0 : tick);
  for (const double tick : x.ticks)
    text += fmt::format("<text x=\"{:.1f}\" y=\"{:.1f}\" text-anchor=\"middle\">{:g}</text>\n", x.at(tick),
                        y.from + 16, tick);
  text += fmt::format("<text x=\"{:.1f}\" y=\"{:.1f}\" text-anchor=\"middle\">{}</text>\n",
                      (x.from + x.to) / 2, y.from + 36, html_text(chart.x_label));
  return text + fmt::format(
                    "<text transform=\"translate(13 {:.1f}) rotate(-90)\" text-anchor=\"middle\">{}</text>\n",
                    (y.from + y.to) / 2, html_text(chart.y_label));
}

/// Lines that lie on each other still differ in the shape of their marks.
std::string mark(std::size_t kind, double x, double y, const char* colour) {
  switch (kind % 3) {
    case 0:
      return fmt::format("<circle cx=\"{:.1f}\" cy=\"{:.1f}\" r=\"3.5\" fill=\"{}\"/>", x, y, colour);
    case 1:
      return fmt::format("<rect x=\"{:.1f}\" y=\"{:.1f}\" width=\"7\" height=\"7\" fill=\"{}\"/>", x - 3.5,
                         y - 3.5, colour);
    default:
      return fmt::format("<path d=\"M{:.1f} {:.1f}l5 8h-10z\" fill=\"{}\"/>", x, y - 5, colour);
  }
}

std::string drawn(const Line& line, std::size_t kind, const Axis& x, const Axis& y) {
  const char* colour = line.ideal ? "#777777" : kColours[kind % kColours.size()];
  std::string path, marks;
  for (const Mark& each : line.marks) {
    if (!std::isfinite(each.y.value)) continue;
    const double px = x.at(each.x), py = y.at(each.y.value);
    path += fmt::format("{}{:.1f} {:.1f}", path.empty() ? "M" : "L", px, py);
    if (std::isfinite(each.y.low) && each.y.high > each.y.low)
      marks += fmt::format("<path d=\"M{:.1f} {:.1f}V{:.1f}\" stroke=\"{}\" stroke-width=\"1.5\"/>", px,
                           y.at(std::max(each.y.low, y.low)), y.at(std::min(each.y.high, y.high)), colour);
    if (!line.ideal && line.dots) marks += mark(kind, px, py, colour);
  }
  return fmt::format(
      "<path d=\"{}\" fill=\"none\" stroke=\"{}\" stroke-width=\"{}\" stroke-dasharray=\"{}\"/>{}\n", path,
      colour, line.ideal ? 1 : 2, line.ideal ? "none" : kDashes[kind % kDashes.size()], marks);
}

/// Below the figure, a line each: names can be long.
std::string legend(const std::vector<Line>& lines) {
  std::string text;
  std::size_t kind = 0;
  double y = kHeight + 12;
  for (const Line& line : lines) {
    const std::size_t own = line.ideal ? 0 : kind++;
    const char* colour = line.ideal ? "#777777" : kColours[own % kColours.size()];
    text += fmt::format(
        "<path d=\"M{:.1f} {:.1f}h34\" stroke=\"{}\" stroke-width=\"2\" stroke-dasharray=\"{}\"/>{}<text "
        "x=\"{:.1f}\" "
        "y=\"{:.1f}\">{}</text>\n",
        kLeft, y, colour, line.ideal ? "none" : kDashes[own % kDashes.size()],
        line.ideal || !line.dots ? "" : mark(own, kLeft + 17, y, colour), kLeft + 42, y + 4,
        html_text(line.name));
    y += 17;
  }
  return text;
}

}  // namespace

std::string svg(const LineChart& chart) {
  Range xs, ys;
  if (chart.from_zero) ys.take(0);
  for (const Line& line : chart.lines)
    for (const Mark& each : line.marks) {
      if (!std::isfinite(each.y.value)) continue;
      xs.take(each.x);
      ys.take(each.y.value);
      if (!std::isfinite(each.y.low)) continue;
      ys.take(std::max(each.y.low, 0.0));
      ys.take(std::min(each.y.high, kMostAbove * each.y.value));
    }
  if (!(xs.low <= xs.high)) return "";
  const Axis x = chart.x_ticks.empty() ? linear_axis(xs.low, xs.high, kLeft, kWidth - kRight)
                                       : logarithmic_axis(chart.x_ticks, kLeft, kWidth - kRight);
  const Axis y = linear_axis(ys.low, ys.high, kHeight - kBottom, kTop);
  std::string text =
      opening(chart.title, kHeight + 8 + 17 * static_cast<double>(chart.lines.size())) + axes(chart, x, y);
  std::size_t kind = 0;
  for (const Line& line : chart.lines) text += drawn(line, line.ideal ? 0 : kind++, x, y);
  return text + legend(chart.lines) + "</svg>\n";
}

}  // namespace lockstep::scaling
