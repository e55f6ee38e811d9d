// What the columns of a table hold, by reading all of it once. Numbers are read both ways, with a decimal
// point and with a decimal comma, until the whole column tells which it has. Memory does not grow with the
// rows.
#pragma once

#include <cstdint>
#include <functional>
#include <set>
#include <string>
#include <vector>

#include "data/table/layout.h"

namespace lockstep::data {

/// The cells of a column that are numbers under one decimal sign.
struct NumberSurvey {
  std::int64_t count = 0;
  std::int64_t measured = 0;     ///< of them, those that mean and squares are of
  double mean = 0, squares = 0;  ///< squares: the sum of (x - mean)^2
  bool whole = true;
  double first = 0, last = 0;
  bool increasing = true, decreasing = true;  ///< strictly
  bool counts_rows = true;                    ///< 0, 1, 2, ... or 1, 2, 3, ...
  std::int64_t odd_row = 0;                   ///< of the first cell that is no number; 0: all are
  std::string odd;

  void add(double number, bool measure);
  [[nodiscard]] double deviation() const;
};

struct ColumnSurvey {
  std::string name;
  std::int64_t cells = 0;  ///< that say something
  std::int64_t missing = 0;
  NumberSurvey point, comma;
  std::int64_t differing_row =
      0;  ///< of the first cell that is one number with a point, another with a comma
  std::string differing;
  std::set<std::string> texts;  ///< different cells, up to kMostTexts; then there are more
  std::int64_t repeats = 0;     ///< cells that were already in `texts`, until it was full
};
inline constexpr std::size_t kMostTexts = 1000;

struct TableSurvey {
  std::string path;
  TableForm form;
  TableLayout layout;
  std::vector<ColumnSurvey> columns;
  std::int64_t rows = 0;

  /// The place of a column. Throws Fault::data naming the nearest one.
  [[nodiscard]] std::size_t place_of(const std::string& column) const;
  /// The decimal sign of a column of numbers: '.' or ','; 0 when its cells are no numbers. Where the column
  /// can be read both ways the others decide, then `expected`. Throws Fault::data naming row and column when
  /// that leaves it open, and when most cells are numbers and some are not.
  [[nodiscard]] char decimal_of(std::size_t column, char expected = '\0') const;
};

/// `wanted` as find_layout() takes it. `measured` says which rows count for means; empty: all. Rows without a
/// cell in column `target`, such as sums below a table, are passed over; empty: none.
[[nodiscard]] TableSurvey survey_table(const std::string& path, const TableForm& form,
                                       const std::vector<std::string>& wanted,
                                       const std::function<bool(std::int64_t row)>& measured = {},
                                       const std::string& target = {});

}  // namespace lockstep::data
