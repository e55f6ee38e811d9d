// Figures as SVG inside a page: readable in print, on a phone and by colour-blind people. Lines differ in
// colour (Okabe and Ito's), dashes and marks, and neighbouring parts of bars in brightness.
#pragma once

#include <string>
#include <vector>

#include "tools/report/statistics.h"

namespace lockstep::scaling {

struct Mark {
  double x = 0;
  Estimate y;  ///< its interval is drawn where it is known
};

struct Line {
  std::string name;
  std::vector<Mark> marks;
  bool ideal = false;  ///< a thin grey line to compare with
  bool dots = true;    ///< marks at each value
};

struct LineChart {
  std::string title, x_label, y_label;
  std::vector<Line> lines;
  bool from_zero = true;             ///< the y axis
  std::vector<double> x_ticks = {};  ///< these alone, on a logarithmic axis; empty: round numbers
};
/// Empty when no line has a finite mark.
[[nodiscard]] std::string svg(const LineChart& chart);

struct Bar {
  std::string name;
  std::vector<double> parts;
};
/// Horizontal bars of stacked parts; `parts` names them.
struct BarChart {
  std::string title, unit;
  std::vector<std::string> parts;
  std::vector<Bar> bars;
};
[[nodiscard]] std::string svg(const BarChart& chart);

}  // namespace lockstep::scaling
