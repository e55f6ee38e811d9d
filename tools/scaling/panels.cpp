#include "tools/scaling/panels.h"

#include <algorithm>
#include <cctype>

namespace lockstep::scaling {

namespace {

constexpr const char* kModeKey = "scaling";

/// A setting of a sweep, and its values in the order of the curves.
struct Factor {
  std::string key;
  std::vector<std::string> values = {};
};

std::string value_of(const Curve& curve, const std::string& key) {
  if (key == kModeKey) return mode_name(curve.mode);
  for (const std::string& setting : curve.settings)
    if (setting.starts_with(key + "=")) return setting.substr(key.size() + 1);
  return "default";
}

int index_of(const Curve& curve, const Factor& factor) {
  return static_cast<int>(std::ranges::find(factor.values, value_of(curve, factor.key)) -
                          factor.values.begin());
}

/// Returns the settings that have several values.
std::vector<Factor> factors_of(const std::vector<const Curve*>& curves) {
  std::vector<Factor> factors;
  for (const Curve* curve : curves)
    for (const std::string& setting : curve->settings)
      if (const std::string key = setting.substr(0, setting.find('='));
          std::ranges::count(factors, key, &Factor::key) == 0)
        factors.push_back({key});
  factors.push_back({kModeKey});
  for (Factor& factor : factors)
    for (const Curve* curve : curves)
      if (index_of(*curve, factor) == std::ssize(factor.values))
        factor.values.push_back(value_of(*curve, factor.key));
  std::erase_if(factors, [](const Factor& factor) { return factor.values.size() < 2; });
  return factors;
}

std::string sweep_panel(report::LineChart chart, const std::vector<const Curve*>& curves,
                        const Factor& colours, const Factor& markers) {
  chart.title += " by " + colours.key;
  for (std::size_t line = 0; line < curves.size(); ++line) {
    if (chart.lines[line].forecast) continue;
    chart.lines[line].name.clear();
    chart.lines[line].colour = index_of(*curves[line], colours);
    chart.lines[line].marker = index_of(*curves[line], markers);
  }
  for (int value = 0; value < std::ssize(colours.values); ++value)
    chart.legend.push_back({.name = colours.values[static_cast<std::size_t>(value)], .colour = value});
  for (int value = 0; value < std::ssize(markers.values); ++value)
    chart.legend.push_back({.name = markers.key + "=" + markers.values[static_cast<std::size_t>(value)],
                            .dots = chart.lines.front().dots,
                            .marker = value});
  return report::svg(chart);
}

}  // namespace

std::string short_name(const Curve& curve, const std::vector<const Curve*>& curves) {
  std::vector<std::string> parts;
  for (const Factor& factor : factors_of(curves)) {
    if (factor.key == kModeKey) continue;
    const std::string value = value_of(curve, factor.key);
    const bool is_word = !value.empty() && std::isalpha(static_cast<unsigned char>(value.front())) != 0;
    parts.push_back(is_word && value != "true" && value != "false" ? value : factor.key + "=" + value);
  }
  return settings_text(parts);
}

std::string sweep_chart(const report::LineChart& chart, const std::vector<const Curve*>& curves) {
  const std::vector<Factor> factors = factors_of(curves);
  if (factors.size() > 1) {
    std::vector<std::string> panels;
    for (std::size_t panel = 0; panel < factors.size(); ++panel) {
      report::LineChart own = chart;
      if (panel > 0) own.note.clear();
      panels.push_back(sweep_panel(own, curves, factors[panel], factors[(panel + 1) % factors.size()]));
    }
    return report::svg_panels(chart.title, panels);
  }
  report::LineChart named = chart;
  for (std::size_t line = 0; line < curves.size(); ++line) {
    if (chart.lines[line].forecast) continue;
    const std::string key = factors.empty() ? kModeKey : factors.front().key,
                      value = value_of(*curves[line], key);
    named.lines[line].name = key == kModeKey ? value + " scaling" : key + "=" + value;
  }
  return report::svg(named);
}

}  // namespace lockstep::scaling
