#include "data/annotations/table_numbers.h"

#include <cmath>
#include <limits>
#include <vector>

#include "data/annotations/annotations.h"
#include "data/io/text_file.h"
#include "data/numbers.h"

namespace lockstep::data {

std::string box_table_encoding(const std::string& path) {
  const TextFile file(path, "auto");
  return file.marked() || file.guessed() ? "auto" : "binary";
}

TableNumbers::TableNumbers(const std::string& path, char delimiter) {
  CellReader reader(path, box_table_encoding(path), delimiter);
  for (std::vector<std::string> cells; reader.next(cells);) {
    for (const std::string& cell : cells) {
      if (cell.find_first_of(".,") == std::string::npos) continue;
      const bool point = number_in(cell, '.').has_value(), comma = number_in(cell, ',').has_value();
      if (point != comma) {
        decimal_ = point ? '.' : ',';
        return;
      }
      // "1,250" proves nothing, but is more likely a fraction where commas do not separate the cells.
      if (comma && delimiter != ',' && cell.find(',') != std::string::npos) decimal_ = ',';
    }
  }
}

std::optional<double> TableNumbers::operator()(std::string_view cell) const {
  const auto number = number_in(cell, decimal_);
  return number && std::abs(*number) <= std::numeric_limits<float>::max() ? number : annotation_number(cell);
}

}  // namespace lockstep::data
