// Recognises the summary of a spreadsheet: its last rows, which hold the totals or other statistics of the
// columns, and are no samples.
#pragma once

#include <cstddef>
#include <cstdint>
#include <deque>
#include <string>
#include <vector>

#include "data/table/survey.h"

namespace lockstep::data {

/// A summary has at most this many rows: one for each statistic that is commonly put below a table.
inline constexpr std::size_t kMostSummaryRows = 8;

struct NumberedRow {
  std::int64_t number = 0;
  std::vector<std::string> cells;
};

/// Returns whether all of `rows`, the last rows of the table, are its summary. `survey` covers the rows above
/// them. Throws Fault::data if the answer is unclear and `survey.form.last_row` does not decide it.
[[nodiscard]] bool is_summary(const TableSurvey& survey, const std::deque<NumberedRow>& rows);

}  // namespace lockstep::data
