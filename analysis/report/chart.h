// Inline SVG charts that are readable in print, on a phone and with colour blindness. Lines differ in colour
// (Okabe-Ito palette), dash pattern and marker; adjacent bar segments differ in brightness.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "analysis/report/statistics.h"

namespace lockstep::report {

struct Mark {
  double x = 0;
  Estimate y;  ///< drawn with an error bar if its interval is known
};

struct Line {
  std::string name;
  std::vector<Mark> marks;
  bool ideal = false;  ///< a thin grey reference line
  bool dots = true;    ///< draw a marker at each value
  /// Continues the previous line in its colour: dashed, with its intervals as a band.
  bool forecast = false;
  /// Indices of the colour and of the marker, for lines that share them. By default, each line has its own.
  int colour = -1, marker = -1;
  bool band = false;    ///< draw its intervals as a band
  bool hidden = false;  ///< it only extends the axes, so that panels share them
};

enum class YScale : std::uint8_t {
  linear,
  logarithmic,
  fraction  ///< from 0 to just above 1, or above the largest value
};

struct LineChart {
  std::string title, x_label, y_label;
  std::vector<Line> lines;
  bool from_zero = true;             ///< start the y axis at 0
  std::vector<double> x_ticks = {};  ///< explicit ticks on a logarithmic axis; empty: automatic
  YScale y_scale = YScale::linear;
  bool solid = false;     ///< only forecasts are dashed
  std::string note = {};  ///< printed below the legend
  /// Entries without marks that explain colours and markers. Lines without a name have no entry of their own.
  std::vector<Line> legend = {};
};
/// Empty if no line has a finite point.
[[nodiscard]] std::string svg(const LineChart& chart);

struct Bar {
  std::string name;
  std::vector<double> parts;
};
/// Horizontal stacked bars; `parts` names the segments.
struct BarChart {
  std::string title, unit;
  std::vector<std::string> parts;
  std::vector<Bar> bars;
  std::string note = {};  ///< printed below the legend
};
[[nodiscard]] std::string svg(const BarChart& chart);

/// One figure with the charts as its panels, in rows of up to three. Empty charts are left out.
[[nodiscard]] std::string svg_panels(const std::string& title, std::vector<std::string> charts);

/// 1, 2 or 5 times a power of ten, so that `span` has about five steps.
[[nodiscard]] double round_step(double span);
/// The <svg> element of a chart whose `drawing` is `height` units high, with its title and note.
[[nodiscard]] std::string svg_element(const std::string& title, const std::string& drawing, double height,
                                      const std::string& note);
/// Turns an inline chart, which takes its style from the page, into a standalone file.
[[nodiscard]] std::string svg_file(const std::string& element);

}  // namespace lockstep::report
