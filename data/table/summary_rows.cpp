#include "data/table/summary_rows.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <string_view>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/numbers.h"

namespace lockstep::data {
namespace {

constexpr std::array kTotalLabels{"total", "totals", "grand total", "sum",
                                  "summe", "gesamt", "totale",      "totaal"};
constexpr std::array kMeanLabels{"average", "avg", "mean", "mittelwert", "durchschnitt", "moyenne"};
constexpr std::array kStatisticLabels{"median", "min", "minimum", "max",     "maximum",
                                      "count",  "std", "stdev",   "std dev", "standard deviation"};
constexpr std::int64_t kFewestTerms = 4;  // with fewer rows, a matching sum or mean can be a coincidence

/// Returns whether `cell` is the sum of the cells above it, or with `as_mean` their mean. The comparison has
/// a tolerance, because spreadsheets show rounded values.
bool summarises(const ColumnSurvey& column, std::string_view cell, bool as_mean) {
  const auto matches = [&](const NumberSurvey& above, char decimal) {
    const auto number = number_in(cell, decimal);
    if (!number || above.count != column.cells || above.nonzero < kFewestTerms || above.sum == 0)
      return false;
    if (as_mean)
      return std::abs(*number - above.sum / static_cast<double>(above.count)) <= 5e-3 * above.largest;
    // A sum must be much larger than its terms. With mixed signs, an ordinary value could match it by chance.
    return std::abs(above.sum) > 2 * above.largest &&
           std::abs(*number - above.sum) <= (above.whole ? 0 : 1e-3 * std::abs(above.sum));
  };
  return matches(column.point, '.') || matches(column.comma, ',');
}

/// The evidence that a row is part of the summary. A label counts only if no sample has the same label.
struct SummarySigns {
  std::string label;
  bool is_total = false, is_mean = false;  ///< the label says so
  std::vector<std::string> sums;           ///< the columns in which the row has the sum
  std::size_t means = 0, numbers = 0;

  [[nodiscard]] bool certain() const {
    return (is_total && !sums.empty()) || (is_mean && means > 0) ||
           (sums.size() >= 2 && sums.size() == numbers);
  }
};

SummarySigns summary_signs(const TableSurvey& survey, const std::vector<std::string>& cells) {
  SummarySigns signs;
  for (std::size_t i = 0; i < cells.size(); ++i) {
    const std::string_view cell = unpadded_cell(cells[i]);
    const ColumnSurvey& column = survey.columns[i];
    if (summarises(column, cell, /*as_mean=*/false)) signs.sums.push_back(column.name);
    signs.means += summarises(column, cell, /*as_mean=*/true) ? 1 : 0;
    signs.numbers += number_in(cell, '.') || number_in(cell, ',') ? 1 : 0;
    if (signs.is_total || column.texts.contains(std::string(cell))) continue;
    std::string word = to_lower_ascii(cell);
    if (word.ends_with(':')) word.pop_back();
    const auto among = [&](const auto& labels) { return std::ranges::count(labels, word) > 0; };
    if (!among(kTotalLabels) && !among(kMeanLabels) && !among(kStatisticLabels)) continue;
    signs.label = cell;
    signs.is_total = among(kTotalLabels);
    signs.is_mean = among(kMeanLabels);
  }
  return signs;
}

/// Returns why a row may be a summary, or an empty string if the evidence is too weak to ask the user.
std::string reason_for_doubt(const TableSurvey& survey, const SummarySigns& signs) {
  // The fewest rows for which an unlabelled sum is not a coincidence.
  constexpr std::int64_t kRowsAgainstChance = 20;
  if (signs.is_total) return fmt::format("it is labelled '{}', but holds no sums", excerpt(signs.label));
  if (signs.sums.empty() || survey.rows < kRowsAgainstChance) return "";
  return fmt::format("its '{}' is the sum of that column", signs.sums.front());
}

}  // namespace

bool is_summary(const TableSurvey& survey, const std::deque<NumberedRow>& rows) {
  if (survey.form.last_row == "sample") return false;
  std::vector<SummarySigns> signs;
  for (const NumberedRow& row : rows) {
    SummarySigns own = summary_signs(survey, row.cells);
    const bool repeated = std::ranges::count(signs, own.label, &SummarySigns::label) > 0;
    if (rows.size() > 1 && (repeated || (own.label.empty() && own.sums.empty()))) return false;
    signs.push_back(std::move(own));
  }
  if (survey.form.last_row == "totals" || std::ranges::any_of(signs, &SummarySigns::certain)) return true;
  const bool several = rows.size() > 1;
  for (std::size_t i = 0; i < rows.size(); ++i)
    if (const std::string reason = reason_for_doubt(survey, signs[i]); !reason.empty())
      throw Error(Fault::data,
                  fmt::format("'{}', row {}: the last {} may hold totals: {}", survey.path, rows[i].number,
                              several ? fmt::format("{} rows", rows.size()) : "row", reason),
                  fmt::format("add --last-row totals to leave {0} out, or --last-row sample to keep {0}",
                              several ? "them" : "it"));
  return false;
}

}  // namespace lockstep::data
