// The program's only CSV writer (RFC 4180). Text that a spreadsheet would evaluate as a formula is prefixed
// with an apostrophe.
#pragma once

#include <string>
#include <vector>

namespace lockstep {

/// One record, including its newline. Numbers such as "-1.5" are written unchanged.
[[nodiscard]] std::string csv_line(const std::vector<std::string>& cells);

}  // namespace lockstep
