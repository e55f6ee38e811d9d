#include "data/table/leaks.h"

#include <algorithm>
#include <cmath>
#include <set>
#include <utility>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/random.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kLeakSampleRows = 2000, kLeakSampleValues = 4 << 20;
constexpr std::size_t kFewestLeakRows = 100,
                      kFewestLeakRowsPerClass = 10;  // fewer can be separated by chance
constexpr std::size_t kMostLeaksNamed = 10;
constexpr double kLeakCorrelation = 0.9999;

using ValuesAndTargets = std::vector<std::pair<float, double>>;

/// Whether each class has a range of values of its own.
bool separates_classes(ValuesAndTargets rows, std::size_t classes) {
  std::ranges::sort(rows);
  std::size_t ranges = 1;
  for (std::size_t i = 1; i < rows.size(); ++i) {
    if (rows[i].second == rows[i - 1].second) continue;
    if (rows[i].first == rows[i - 1].first) return false;
    ++ranges;
  }
  return ranges == classes;
}

bool is_linear_in_target(const ValuesAndTargets& rows) {
  double x = 0, y = 0, xx = 0, yy = 0, xy = 0;
  for (const auto& [value, target] : rows) {
    x += value;
    y += target;
    xx += static_cast<double>(value) * value;
    yy += target * target;
    xy += value * target;
  }
  const auto count = static_cast<double>(rows.size());
  const double variances = (xx - x * x / count) * (yy - y * y / count);
  return variances > 0 && std::abs(xy - x * y / count) > kLeakCorrelation * std::sqrt(variances);
}

}  // namespace

void LeakFinder::add(std::span<const float> features, double target) {
  const auto row = static_cast<std::uint64_t>(rows_++);
  const std::size_t kept = std::min(kLeakSampleRows, kLeakSampleValues / features.size());
  const std::size_t place = row < kept ? row : RandomSource(0, "leaks", row).below(0, row + 1);
  if (place >= kept) return;
  features_.resize(std::max(features_.size(), place + 1));
  targets_.resize(features_.size());
  features_[place].assign(features.begin(), features.end());
  targets_[place] = target;
}

std::string LeakFinder::note() const {
  const std::size_t classes = schema_.classifies() ? std::set(targets_.begin(), targets_.end()).size() : 0;
  if (schema_.inputs.size() < 2 || classes == 1 ||
      targets_.size() < std::max(kFewestLeakRows, kFewestLeakRowsPerClass * classes))
    return {};
  std::vector<std::string> suspects;
  std::size_t first = 0;
  for (const TableColumn& column : schema_.inputs) {
    const auto width = static_cast<std::size_t>(column.features());
    ValuesAndTargets rows;
    for (std::size_t row = 0; row < targets_.size(); ++row) {
      const auto own = std::span(features_[row]).subspan(first, width);
      const auto category = static_cast<float>(std::ranges::max_element(own) - own.begin());
      rows.emplace_back(column.numbers() ? own[0] : category, targets_[row]);
    }
    first += width;
    if (classes > 0 ? separates_classes(std::move(rows), classes) : is_linear_in_target(rows))
      suspects.push_back(column.name);
  }
  if (suspects.empty()) return {};
  if (const std::size_t count = suspects.size(); count > kMostLeaksNamed) {
    suspects.resize(kMostLeaksNamed);
    suspects.back() += fmt::format(" and {} more", count - kMostLeaksNamed);
  }
  return fmt::format(
      "each of these columns alone determines '{}' in {} training rows: {}. If one is derived from the "
      "target, "
      "exclude it with --leave-out",
      schema_.target.name, targets_.size(), fmt::join(suspects, ", "));
}

}  // namespace lockstep::data
