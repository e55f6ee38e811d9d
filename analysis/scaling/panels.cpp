#include "analysis/scaling/panels.h"

#include <algorithm>
#include <cctype>
#include <span>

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

/// Returns the values of a curve for these factors, as in "rate.peak=0.1, sync.name=bulk".
std::string values_text(const Curve& curve, std::span<const Factor> factors) {
  std::vector<std::string> parts;
  for (const Factor& factor : factors) parts.push_back(factor.key + "=" + value_of(curve, factor.key));
  return settings_text(parts);
}

/// One panel for each combination of `others`. Within it, the two factors identify a curve.
std::string sweep_panels(report::LineChart chart, const std::vector<const Curve*>& curves,
                         const Factor& colours, const Factor& markers, std::span<const Factor> others) {
  std::vector<std::string> names, panels;
  for (std::size_t line = 0; line < curves.size(); ++line) {
    if (const std::string name = values_text(*curves[line], others); std::ranges::count(names, name) == 0)
      names.push_back(name);
    if (chart.lines[line].forecast) continue;
    chart.lines[line].name.clear();
    chart.lines[line].colour = index_of(*curves[line], colours);
    chart.lines[line].marker = markers.values.empty() ? 0 : index_of(*curves[line], markers);
  }
  for (int value = 0; value < std::ssize(colours.values); ++value)
    chart.legend.push_back(
        {.name = colours.key + "=" + colours.values[static_cast<std::size_t>(value)], .colour = value});
  for (int value = 0; value < std::ssize(markers.values); ++value)
    chart.legend.push_back({.name = markers.key + "=" + markers.values[static_cast<std::size_t>(value)],
                            .dots = chart.lines.front().dots,
                            .marker = value});
  for (const std::string& name : names) {
    report::LineChart panel = chart;
    if (!name.empty()) panel.title = name;
    if (!panels.empty()) panel.note.clear();
    for (std::size_t line = 0; line < curves.size(); ++line)
      panel.lines[line].hidden = values_text(*curves[line], others) != name;
    panels.push_back(report::svg(panel));
  }
  return report::svg_panels(chart.title, panels);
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
  constexpr std::size_t kColours = 7, kMarkers = 4;
  std::vector<Factor> factors = factors_of(curves);
  if (factors.size() > 1) {
    // Removes and returns the factor with the most values, up to `most`.
    const auto take = [&](std::size_t most) {
      const auto fitting = [&](const Factor& each) {
        return each.values.size() <= most ? each.values.size() : 0;
      };
      const auto found = std::ranges::max_element(factors, {}, fitting);
      const Factor taken = fitting(*found) > 0 ? *found : Factor();
      if (fitting(*found) > 0) factors.erase(found);
      return taken;
    };
    const Factor colours = take(kColours), markers = take(kMarkers);
    return sweep_panels(chart, curves, colours, markers, factors);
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
