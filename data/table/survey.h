// Collects column statistics in one pass over a table. Numbers are parsed with both a decimal point and a
// decimal comma, and the separator is chosen per column afterwards. Memory does not grow with the rows.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <set>
#include <string>
#include <vector>

#include "data/table/layout.h"
#include "data/text/label_text.h"

namespace lockstep::data {

/// Statistics of the cells of a column that parse as numbers with one decimal separator.
struct NumberSurvey {
  std::int64_t count = 0;
  std::int64_t measured = 0;     ///< cells included in `mean` and `squares`
  double mean = 0, squares = 0;  ///< squares: the sum of (x - mean)^2
  double sum = 0, largest = 0;   ///< the sum of all cells, and the largest absolute value
  std::int64_t nonzero = 0;
  bool whole = true;
  double first = 0, last = 0;
  bool increasing = true, decreasing = true;  ///< strictly
  bool counts_rows = true;                    ///< 0, 1, 2, ... or 1, 2, 3, ...
  std::int64_t odd_row = 0;                   ///< row of the first non-numeric cell; 0: none
  std::string odd;
  std::map<double, std::int64_t> extremes;  ///< the few lowest and highest values, with their cells

  void add(double number, bool measure);
  [[nodiscard]] double deviation() const;
};

struct ColumnSurvey {
  std::string name;
  std::int64_t cells = 0;  ///< non-missing cells
  std::int64_t missing = 0;
  NumberSurvey point, comma;
  std::int64_t differing_row = 0;  ///< first row whose value depends on the decimal separator
  std::string differing;
  std::set<std::string> texts;  ///< distinct values; incomplete if there are more than kMostTexts
  LabelSpellings spellings;     ///< `texts` has only the preferred ones
  std::int64_t repeats = 0;     ///< cells that were already in `texts`, until it was full
};
inline constexpr std::size_t kMostTexts = 1000;
inline constexpr std::size_t kLongestSurveyedText = 256;  ///< bytes of a class or category

struct TableSurvey {
  std::string path;
  TableFormat form;
  TableLayout layout;
  std::vector<ColumnSurvey> columns;
  std::int64_t rows = 0;
  std::vector<std::int64_t> summary_rows = {};  ///< the last rows, if they are left out as totals
  std::set<std::string> unused_codes = {};      ///< of `form.missing`
  ColumnIndex index = ColumnIndex(layout.names);
  char proven_decimal = '\0';  ///< of the columns that can be read in one way only; 0: none, or they disagree

  /// Index of a column. Throws Fault::data, suggesting the closest name, if it is missing.
  [[nodiscard]] std::size_t column_index(const std::string& column) const;
  /// The decimal separator of a column: '.' or ','; 0 if it is not numeric. Ambiguity is resolved by the
  /// other columns, then by `expected`. Throws Fault::data, with row and column, if it remains ambiguous, or
  /// if most cells are numeric but some are not.
  [[nodiscard]] char decimal_of(std::size_t column, char expected = '\0') const;
};

/// See find_layout() for `wanted`. `measured` selects the rows included in the means; empty: all. If `target`
/// is given, rows with no value in that column, such as totals below the table, are skipped. Throws
/// Fault::data if `form.last_row` is auto, and it is unclear whether the last rows hold totals.
[[nodiscard]] TableSurvey survey_table(const std::string& path, const TableFormat& form,
                                       const std::vector<std::string>& wanted,
                                       const std::function<bool(std::int64_t row)>& measured = {},
                                       const std::string& target = {});

}  // namespace lockstep::data
