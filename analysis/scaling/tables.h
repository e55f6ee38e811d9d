// The tables of a study. Columns in which no row has a value are left out.
#pragma once

#include <string>
#include <vector>

#include "analysis/report/escape.h"
#include "analysis/scaling/analysis.h"

namespace lockstep::scaling {

/// "1.93 (1.90 to 1.96)"; omits an unknown interval, and returns "-" for no value, like the following.
[[nodiscard]] std::string estimate_text(const Estimate& estimate);
/// Three significant digits, without an exponent: "0.00123", "12300".
[[nodiscard]] std::string amount_text(double amount);
/// "12.3 s", "4.5 min", "31.2 h".
[[nodiscard]] std::string time_text(double seconds);

/// With an interval, if it is known: "12.3 (11.0 to 13.8) s", "1.23 TFLOP/s".
[[nodiscard]] std::string amount_range_text(const Estimate& amount);
[[nodiscard]] std::string time_range_text(const Estimate& seconds);
[[nodiscard]] std::string flops_range_text(const Estimate& flops_per_s);
/// "640 (601 to 682)".
[[nodiscard]] std::string samples_per_s_text(const Estimate& samples_per_s);

/// One table per mode with resources, times, speed-ups and efficiencies; the reference is marked.
[[nodiscard]] std::vector<Table> speed_tables(const std::vector<Row>& rows);
/// The main columns of a few rows, for the terminal.
[[nodiscard]] Table summary_table(const Study& study, const std::vector<Row>& rows);
/// Sustained FLOP/s and the cost of the whole training, also at the forecast sizes. No rows if unknown.
[[nodiscard]] Table cost_table(const Study& study, const std::vector<Row>& rows);
/// Throughput and statistical efficiency side by side. No rows unless points were trained to a target.
[[nodiscard]] Table target_table(const Study& study, const std::vector<Row>& rows);
/// The hosts, all-reduce algorithm and number of launches of each point.
[[nodiscard]] Table placement_table(const std::vector<Row>& rows);
/// The efficiency factors; those certainly below 0.8 are marked. No rows without traces.
[[nodiscard]] Table factor_table(const std::vector<Row>& rows);

/// The reference row of the curve that a forecast continues (see Predicted); null if there is none.
[[nodiscard]] const Row* forecast_reference(const std::vector<Row>& rows, Mode mode,
                                            const std::string& settings = "");

}  // namespace lockstep::scaling
