// Rows of cells out of a CSV or TSV file, one at a time. Quotes are those of RFC 4180; blanks around cells
// are no part of them.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "data/text/text_reader.h"

namespace lockstep::data {

class CellReader {
 public:
  /// `encoding` as TextFile takes it. Throws Fault::data for a file that is missing or no text.
  CellReader(const std::string& path, const std::string& encoding, char delimiter);

  /// The next row; false at the end. A blank line is a row of one empty cell. Throws Fault::data naming file,
  /// row and column for a quote that is never closed or that ends within a cell.
  [[nodiscard]] bool next(std::vector<std::string>& cells);
  /// The number of the row that next() gave last, as spreadsheets count: from 1.
  [[nodiscard]] std::int64_t row() const noexcept { return row_; }

 private:
  [[nodiscard]] bool more();
  [[nodiscard]] bool at_stop();
  void skip_blanks();
  void read_cell(std::string& cell, std::size_t column);
  void read_quoted(std::string& cell, std::size_t column);

  std::string path_;
  TextReader text_;
  char delimiter_;
  std::string buffer_;
  std::size_t at_ = 0;
  std::int64_t row_ = 0;
};

}  // namespace lockstep::data
