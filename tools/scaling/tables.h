// A study as tables: for the terminal, for Markdown, and in full for spreadsheets.
#pragma once

#include <string>
#include <vector>

#include "tools/report/escape.h"
#include "tools/scaling/analysis.h"

namespace lockstep::scaling {

/// "1.93 (1.90 to 1.96)"; without the brackets where nothing is known of the spread, "-" for no value.
[[nodiscard]] std::string estimate_text(const Estimate& estimate);

/// For each mode one with times, speed-ups and efficiencies; the reference is marked.
[[nodiscard]] std::vector<Table> speed_tables(const std::vector<Row>& rows);
/// The factors of efficiency; those below 0.8 are marked. No rows where nothing was traced.
[[nodiscard]] Table factor_table(const std::vector<Row>& rows);

/// A line for each row with every number, and a line of names.
[[nodiscard]] std::string csv_text(const std::vector<Row>& rows);
/// The text to paste: verdict, tables, what was measured on.
[[nodiscard]] std::string markdown_text(const Study& study, const std::vector<Row>& rows,
                                        const std::vector<std::string>& findings);

}  // namespace lockstep::scaling
