#include "trainer/report/progress_line.h"

#include <sys/ioctl.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cmath>
#include <cstdlib>

namespace lockstep::trainer {

namespace {

/// Characters, of which UTF-8 takes several bytes.
std::size_t columns_of(const std::string& text) {
  return static_cast<std::size_t>(
      std::ranges::count_if(text, [](char c) { return (static_cast<unsigned char>(c) & 0xC0) != 0x80; }));
}

}  // namespace

std::string sparkline(std::span<const float> values, std::size_t columns) {
  static constexpr std::array kBlocks{"▁", "▂", "▃", "▄", "▅", "▆", "▇", "█"};
  std::vector<double> points;
  const std::size_t count = std::min(columns, values.size());
  for (std::size_t point = 0; point < count; ++point) {
    double sum = 0, finite = 0;
    for (std::size_t i = point * values.size() / count; i < (point + 1) * values.size() / count; ++i)
      if (std::isfinite(values[i])) sum += static_cast<double>(values[i]), finite += 1;
    if (finite > 0) points.push_back(sum / finite);
  }
  if (points.empty()) return "";
  const auto [low, high] = std::ranges::minmax(points);
  std::string curve;
  for (const double point : points)
    curve +=
        kBlocks[high > low ? static_cast<std::size_t>(std::lround(7 * (point - low) / (high - low))) : 0];
  return curve;
}

std::string fitted_line(const std::vector<LinePart>& parts, std::size_t columns) {
  std::vector<std::size_t> order(parts.size());
  for (std::size_t i = 0; i < order.size(); ++i) order[i] = i;
  std::ranges::stable_sort(order, {}, [&](std::size_t i) { return parts[i].rank; });
  std::vector<bool> shown(parts.size(), false);
  std::size_t used = 0;
  for (const std::size_t i : order) {
    const std::size_t needed = columns_of(parts[i].text) + (used > 0 ? 2 : 0);
    if (parts[i].text.empty()) continue;
    if (used + needed > columns) break;
    shown[i] = true;
    used += needed;
  }
  if (used == 0) return order.empty() ? "" : parts[order.front()].text.substr(0, columns);
  std::string line;
  for (std::size_t i = 0; i < parts.size(); ++i)
    if (shown[i]) line += (line.empty() ? "" : "  ") + parts[i].text;
  return line;
}

std::size_t terminal_columns() {
  winsize size{};
  return ioctl(STDOUT_FILENO, TIOCGWINSZ, &size) == 0 && size.ws_col > 0 ? size.ws_col : 80;
}

bool terminal_knows_blocks() {
  for (const char* name : {"LC_ALL", "LC_CTYPE", "LANG"}) {
    const char* value = std::getenv(name);
    if (value == nullptr || *value == '\0') continue;
    const std::string_view locale(value);
    return locale.find("UTF-8") != std::string_view::npos || locale.find("utf8") != std::string_view::npos;
  }
  return false;
}

}  // namespace lockstep::trainer
