// The numbers in a table of boxes, which a spreadsheet may have saved with decimal commas.
#pragma once

#include <optional>
#include <string>
#include <string_view>

#include "data/table/layout.h"

namespace lockstep::data {

/// "binary" unless the file has a byte-order mark or is UTF-16, because file names need not be UTF-8.
[[nodiscard]] std::string box_table_encoding(const std::string& path);

class TableNumbers {
 public:
  /// Reads the table up to the first cell that shows the decimal separator. Throws Fault::data like
  /// CellReader.
  TableNumbers(const std::string& path, char delimiter);
  /// Nothing unless the cell is a number that is finite as a float.
  [[nodiscard]] std::optional<double> operator()(std::string_view cell) const;

 private:
  char decimal_ = '.';
};

}  // namespace lockstep::data
