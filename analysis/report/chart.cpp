#include "analysis/report/chart.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <cmath>
#include <limits>

#include "analysis/report/escape.h"

namespace lockstep::report {

namespace {

constexpr std::array kColours = {"#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#000000"};
constexpr std::array kDashes = {"none", "7 3", "2 3", "9 3 2 3", "4 2", "12 4", "1 2"};

constexpr double kWidth = 430, kHeight = 270, kLeft = 58, kRight = 22, kTop = 34, kBottom = 46;

/// Intervals of few launches can be endless: no more than so many times their value is drawn.
constexpr double kMostAbove = 1.5;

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

/// Ticks at the powers of 2, 4 or 10: the smallest base that needs at most eight. A short axis gets round
/// values.
Axis power_axis(double low, double high, double from, double to) {
  Axis axis = logarithmic_axis({low, high}, from, to);
  axis.ticks.clear();
  const double base = high / low <= 128 ? 2 : high / low <= 1024 ? 4 : 10;
  for (auto power = static_cast<int>(std::floor(std::log(low) / std::log(base)));
       std::pow(base, power) <= axis.high; ++power)
    if (std::pow(base, power) >= axis.low) axis.ticks.push_back(std::pow(base, power));
  if (axis.ticks.size() > 2) return axis;
  axis.ticks = linear_axis(axis.low, axis.high, from, to).ticks;
  std::erase_if(axis.ticks, [&](double tick) { return tick < axis.low || tick > axis.high; });
  return axis;
}

Axis fraction_axis(double largest, double from, double to) {
  Axis axis = linear_axis(0, std::max(1.0, largest), from, to);
  if (largest < 1.4) axis.ticks = {0, 0.2, 0.4, 0.6, 0.8, 1, 1.2, 1.4};
  axis.high = 1.08 * std::max(1.0, largest);
  std::erase_if(axis.ticks, [&](double tick) { return tick > axis.high; });
  return axis;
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
  double taken = 0;  // the right edge of the last label
  for (const double tick : x.ticks) {
    const double half = 3.8 * static_cast<double>(fmt::format("{:g}", tick).size());
    if (x.logarithmic && x.at(tick) - half < taken + 2) continue;
    taken = x.at(tick) + half;
    text += fmt::format("<text x=\"{:.1f}\" y=\"{:.1f}\" text-anchor=\"middle\">{:g}</text>\n", x.at(tick),
                        y.from + 16, tick);
  }
  text += fmt::format("<text x=\"{:.1f}\" y=\"{:.1f}\" text-anchor=\"middle\">{}</text>\n",
                      (x.from + x.to) / 2, y.from + 36, html_text(chart.x_label));
  return text + fmt::format(
                    "<text transform=\"translate(13 {:.1f}) rotate(-90)\" text-anchor=\"middle\">{}</text>\n",
                    (y.from + y.to) / 2, html_text(chart.y_label));
}

/// Lines that lie on each other still differ in the shape of their marks.
std::string mark(std::size_t kind, double x, double y, const char* colour) {
  switch (kind % 4) {
    case 0:
      return fmt::format("<circle cx=\"{:.1f}\" cy=\"{:.1f}\" r=\"3.5\" fill=\"{}\"/>", x, y, colour);
    case 1:
      return fmt::format("<rect x=\"{:.1f}\" y=\"{:.1f}\" width=\"7\" height=\"7\" fill=\"{}\"/>", x - 3.5,
                         y - 3.5, colour);
    case 3:
      return fmt::format("<path d=\"M{:.1f} {:.1f}l5 5-5 5-5-5z\" fill=\"{}\"/>", x, y - 5, colour);
    default:
      return fmt::format("<path d=\"M{:.1f} {:.1f}l5 8h-10z\" fill=\"{}\"/>", x, y - 5, colour);
  }
}

/// How a line is drawn.
struct Pen {
  std::size_t kind = 0;
  const char* colour = "#777777";
  const char* dashes = "none";
  bool marks = false;
};

/// A line without a colour is grey, and one without a marker has none.
Pen shared_pen(const LineChart& chart, const Line& line) {
  const auto colour = static_cast<std::size_t>(line.colour), marker = static_cast<std::size_t>(line.marker);
  const bool dashed = line.marker >= 0 && !chart.solid;
  return {marker, line.colour < 0 ? "#777777" : kColours[colour % kColours.size()],
          dashed ? kDashes[marker % kDashes.size()] : "none", line.marker >= 0 && line.dots};
}

std::vector<Pen> pens_of(const LineChart& chart) {
  std::vector<Pen> pens;
  std::size_t kind = 0;
  for (const Line& line : chart.lines) {
    if (line.ideal || line.hidden) {
      pens.emplace_back();
    } else if (line.forecast && !pens.empty()) {
      pens.push_back({.colour = pens.back().colour, .dashes = "6 4"});
    } else if (line.colour >= 0) {
      pens.push_back(shared_pen(chart, line));
    } else {
      pens.push_back({kind, kColours[kind % kColours.size()],
                      chart.solid ? "none" : kDashes[(kind + kind / kColours.size()) % kDashes.size()],
                      line.dots});
      ++kind;
    }
  }
  return pens;
}

std::string drawn(const Line& line, const Pen& pen, const Axis& x, const Axis& y) {
  std::string path, marks, upper, lower;
  for (const Mark& each : line.marks) {
    if (!std::isfinite(each.y.value)) continue;
    const double px = x.at(each.x), py = y.at(each.y.value);
    const bool interval = std::isfinite(each.y.low) && each.y.high > each.y.low;
    const double low = interval ? y.at(std::max(each.y.low, y.low)) : py;
    const double high = interval ? y.at(std::min(each.y.high, y.high)) : py;
    path += fmt::format("{}{:.1f} {:.1f}", path.empty() ? "M" : "L", px, py);
    upper += fmt::format("{}{:.1f} {:.1f}", upper.empty() ? "M" : "L", px, high);
    lower.insert(0, fmt::format("L{:.1f} {:.1f}", px, low));
    if (interval && !line.forecast && !line.band)
      marks += fmt::format("<path d=\"M{:.1f} {:.1f}V{:.1f}\" stroke=\"{}\" stroke-width=\"1.5\"/>", px, low,
                           high, pen.colour);
    if (pen.marks) marks += mark(pen.kind, px, py, pen.colour);
  }
  const std::string band = fmt::format("<path class=\"band\" d=\"{}{}z\" fill=\"{}\" fill-opacity=\"0.2\"/>",
                                       upper, lower, pen.colour);
  return fmt::format(
      "{}<path d=\"{}\" fill=\"none\" stroke=\"{}\" stroke-width=\"{}\" stroke-dasharray=\"{}\"/>{}\n",
      line.forecast || line.band ? band : "", path, pen.colour, line.ideal ? 1 : 2, pen.dashes, marks);
}

/// Below the figure, because names can be long. Advances `y`.
std::string legend_entry(const Line& line, const Pen& pen, double& y) {
  constexpr std::size_t kLegendColumns = 48;
  std::string text = fmt::format(
      "<path d=\"M{:.1f} {:.1f}h34\" stroke=\"{}\" stroke-width=\"{}\" stroke-dasharray=\"{}\"/>{}", kLeft, y,
      pen.colour, line.ideal ? 1 : 2, pen.dashes, pen.marks ? mark(pen.kind, kLeft + 17, y, pen.colour) : "");
  for (const std::string& part : wrapped_lines(line.name, kLegendColumns)) {
    text += fmt::format("<text x=\"{:.1f}\" y=\"{:.1f}\">{}</text>\n", kLeft + 42, y + 4, html_text(part));
    y += 17;
  }
  return text;
}

Axis y_axis(const LineChart& chart) {
  Range values, bounds;
  if (chart.from_zero && chart.y_scale == YScale::linear) bounds.take(0);
  for (const Line& line : chart.lines)
    for (const Mark& each : line.marks) {
      values.take(each.y.value);
      bounds.take(each.y.value);
      if (!std::isfinite(each.y.low)) continue;
      bounds.take(std::max(each.y.low, chart.y_scale == YScale::linear ? 0 : each.y.value / kMostAbove));
      bounds.take(std::min(each.y.high, kMostAbove * each.y.value));
    }
  if (chart.y_scale == YScale::fraction) return fraction_axis(values.high, kHeight - kBottom, kTop);
  return (chart.y_scale == YScale::linear ? linear_axis : power_axis)(bounds.low, bounds.high,
                                                                      kHeight - kBottom, kTop);
}

}  // namespace

double round_step(double span) {
  const double rough = span / 5, power = std::pow(10, std::floor(std::log10(rough)));
  for (const double factor : {1.0, 2.0, 5.0})
    if (rough <= factor * power) return factor * power;
  return 10 * power;
}

std::string svg(const LineChart& chart) {
  Range xs;
  for (const Line& line : chart.lines)
    for (const Mark& each : line.marks)
      if (std::isfinite(each.y.value)) xs.take(each.x);
  if (!(xs.low <= xs.high)) return "";
  const Axis x = chart.x_ticks.empty() ? linear_axis(xs.low, xs.high, kLeft, kWidth - kRight)
                                       : logarithmic_axis(chart.x_ticks, kLeft, kWidth - kRight);
  const Axis y = y_axis(chart);
  const std::vector<Pen> pens = pens_of(chart);
  std::string text = axes(chart, x, y);
  double bottom = kHeight + 12;
  for (const Line& entry : chart.legend) text += legend_entry(entry, shared_pen(chart, entry), bottom);
  for (std::size_t line = 0; line < pens.size(); ++line) {
    if (chart.lines[line].hidden) continue;
    text += drawn(chart.lines[line], pens[line], x, y);
    if (!chart.lines[line].name.empty()) text += legend_entry(chart.lines[line], pens[line], bottom);
  }
  return svg_element(chart.title, text, bottom - 4, chart.note);
}

std::string svg_element(const std::string& title, const std::string& drawing, double height,
                        const std::string& note) {
  constexpr std::size_t kNoteColumns = 72;
  std::string notes;
  for (const std::string& line : wrapped_lines(note, kNoteColumns)) {
    height += 13;
    notes +=
        fmt::format("<text x=\"8\" y=\"{:g}\" font-size=\"10\">{}</text>\n", height - 3, html_text(line));
  }
  return fmt::format(
      "<svg viewBox=\"0 0 {0:g} {1:g}\" role=\"img\" aria-label=\"{2}\"><text class=\"title\" x=\"8\" "
      "y=\"18\">{2}</text>\n{3}{4}</svg>\n",
      kWidth, height, html_text(title), drawing, notes);
}

std::string svg_panels(const std::string& title, std::vector<std::string> charts) {
  constexpr std::size_t kColumns = 3;
  std::erase(charts, "");
  if (charts.size() < 2) return charts.empty() ? "" : charts.front();
  const std::size_t columns = charts.size() == 4 ? 2 : std::min(charts.size(), kColumns);
  std::string drawing;
  double top = 0, bottom = 0;
  for (std::size_t panel = 0; panel < charts.size(); ++panel) {
    const std::string& chart = charts[panel];  // it begins with <svg viewBox="0 0 WIDTH HEIGHT"
    const double height = std::stod(chart.substr(chart.rfind(' ', chart.find("\" "))));
    if (panel % columns == 0) top = bottom;
    bottom = std::max(bottom, top + height);
    const std::size_t body = chart.find('>') + 1;
    drawing += fmt::format("<g transform=\"translate({:g} {:g})\">{}</g>\n",
                           kWidth * static_cast<double>(panel % columns), top,
                           chart.substr(body, chart.rfind("</svg>") - body));
  }
  return fmt::format(
      "<svg viewBox=\"0 0 {:g} {:g}\" class=\"panels{}\" role=\"img\" aria-label=\"{}\">{}</svg>\n",
      kWidth * static_cast<double>(columns), bottom, columns == 2 ? " pair" : "", html_text(title), drawing);
}

std::string svg_file(const std::string& element) {
  const std::size_t attributes = element.find(' '), body = element.find('>') + 1;
  return "<svg xmlns=\"http://www.w3.org/2000/svg\" font-family=\"sans-serif\" font-size=\"12\" "
         "fill=\"#111\"" +
         element.substr(attributes, body - attributes) +
         "<style>.title{font-size:14px;font-weight:bold}.grid{stroke:#ddd}</style>"
         "<rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n" +
         element.substr(body);
}

}  // namespace lockstep::report
