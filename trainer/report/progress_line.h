// The line that a terminal shows while a run goes on: as much as its width holds, the most wanted first.
#pragma once

#include <cstddef>
#include <span>
#include <string>
#include <vector>

namespace lockstep::trainer {

/// A curve of at most `columns` characters from the lowest value (one eighth of a line) to the highest (a
/// whole one); neighbours are averaged where there are more values. Values that are not finite are left out.
[[nodiscard]] std::string small_curve(std::span<const float> values, std::size_t columns);

/// Something to show, and how much it is wanted: 0 is the most.
struct LinePart {
  std::string text;
  int rank = 0;
};
/// The parts that `columns` hold, in their order, two spaces between them. The first of rank 0 is cut where
/// even that is too long.
[[nodiscard]] std::string fitted_line(const std::vector<LinePart>& parts, std::size_t columns);

/// Columns of the terminal that standard output is; 80 where it does not say.
[[nodiscard]] std::size_t terminal_columns();
/// Whether it is likely to show more than ASCII.
[[nodiscard]] bool terminal_knows_blocks();

}  // namespace lockstep::trainer
