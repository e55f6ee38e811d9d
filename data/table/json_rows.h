// Reads JSON Lines as the rows of a table. The members of nested objects become columns such as "size.width".
#pragma once

#include <cstdint>
#include <string>
#include <utility>
#include <vector>

#include "data/text/text_reader.h"

namespace lockstep::data {

class JsonRows {
 public:
  /// Each key with the text of its value, which is empty for null.
  using Fields = std::vector<std::pair<std::string, std::string>>;

  /// See TextFile for `encoding`. Throws Fault::data if the file is missing or is not text.
  JsonRows(const std::string& path, const std::string& encoding);

  /// Reads the next line that is not blank; false at the end. Throws Fault::data, with file and line, unless
  /// it is a JSON object.
  [[nodiscard]] bool next(Fields& fields);
  /// Returns the 1-based number of the line last returned by next().
  [[nodiscard]] std::int64_t row() const noexcept { return row_; }

 private:
  [[nodiscard]] bool read_line(std::string& line);

  std::string path_;
  TextReader text_;
  std::string buffer_;
  std::size_t at_ = 0;
  std::int64_t row_ = 0;
};

/// Returns whether the file begins like a JSON object, or like an array of them.
[[nodiscard]] bool begins_as_json(const std::string& path, const std::string& encoding);

}  // namespace lockstep::data
