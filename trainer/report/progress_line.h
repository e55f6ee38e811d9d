// The live progress line: shows as many fields as fit the terminal, selected by priority.
#pragma once

#include <cstddef>
#include <span>
#include <string>
#include <vector>

namespace lockstep::trainer {

/// A sparkline of at most `columns` characters, scaled from the lowest value (1/8 block) to the highest (full
/// block). Adjacent values are averaged if there are too many. NaN and Inf are skipped.
[[nodiscard]] std::string sparkline(std::span<const float> values, std::size_t columns);

/// A field of the line; `rank` is its priority, with 0 the highest.
struct LinePart {
  std::string text;
  int rank = 0;
};
/// Joins the fields that fit in `columns`, in order, with two spaces. The first field of priority 0 is
/// truncated if it is too long by itself.
[[nodiscard]] std::string fitted_line(const std::vector<LinePart>& parts, std::size_t columns);

/// Width of the terminal on standard output; 80 if unknown.
[[nodiscard]] std::size_t terminal_columns();
/// Whether the terminal is likely to support Unicode block characters.
[[nodiscard]] bool terminal_knows_blocks();

}  // namespace lockstep::trainer
