// Reads a CSV or TSV file row by row. Quoting follows RFC 4180; whitespace around cells is stripped.
// The delimiter ' ' stands for any run of spaces and tabs.
#pragma once

#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "data/text/text_reader.h"

namespace lockstep::data {

class CellReader {
 public:
  /// See TextFile for `encoding`. Throws Fault::data if the file is missing or is not text.
  CellReader(const std::string& path, const std::string& encoding, char delimiter);

  /// Reads the next row; false at the end. A blank line yields one empty cell. Throws Fault::data, with file,
  /// row and column, for an unclosed quote, text after a closing quote, or a row that exceeds the limits.
  [[nodiscard]] bool next(std::vector<std::string>& cells);
  /// The 1-based number of the row last returned by next().
  [[nodiscard]] std::int64_t row() const noexcept { return row_; }
  /// Whether that row and all before it are blank or begin with '#' or '%'. Quotes need not be balanced
  /// there.
  [[nodiscard]] bool in_comments() const noexcept { return in_comments_; }

 private:
  [[nodiscard]] bool more();
  [[nodiscard]] bool at_stop();
  [[noreturn]] void reject_row(const std::string& excess) const;
  void skip_blanks();
  void read_cell(std::string& cell, std::size_t column);
  void read_quoted(std::string& cell, std::size_t column);

  std::string path_;
  TextReader text_;
  char delimiter_;
  std::string buffer_;
  std::size_t at_ = 0;
  std::size_t buffer_start_ = 0, row_start_ = 0;  ///< offsets in the text
  std::int64_t row_ = 0;
  bool in_comments_ = true;
};

}  // namespace lockstep::data
