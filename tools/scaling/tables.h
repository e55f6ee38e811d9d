// A study as tables: for the terminal, for Markdown, and in full for spreadsheets.
#pragma once

#include <string>
#include <vector>

#include "tools/report/escape.h"
#include "tools/scaling/analysis.h"

namespace lockstep::scaling {

/// "1.93 (1.90 to 1.96)"; omits an unknown interval, and returns "-" for no value.
[[nodiscard]] std::string estimate_text(const Estimate& estimate);

/// One table per mode with times, speed-ups and efficiencies; the reference is marked.
[[nodiscard]] std::vector<Table> speed_tables(const std::vector<Row>& rows);
/// The efficiency factors; those below 0.8 are marked. No rows without traces.
[[nodiscard]] Table factor_table(const std::vector<Row>& rows);

/// A header line, then one line per row with all values.
[[nodiscard]] std::string csv_text(const std::vector<Row>& rows);
/// A Markdown report: findings, tables and machine description.
[[nodiscard]] std::string markdown_text(const Study& study, const std::vector<Row>& rows,
                                        const std::vector<std::string>& findings);

}  // namespace lockstep::scaling
