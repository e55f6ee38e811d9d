// Detects the delimiter and header row of a table. Handles semicolon-separated files, titles above the
// header, and tables without a header.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "data/table/cells.h"
#include "data/table/json_rows.h"

namespace lockstep::data {

/// Format options of a table; "auto" means detect.
struct TableFormat {
  std::string encoding = "auto";    ///< see TextFile
  std::string delimiter = "auto";   ///< or comma, semicolon, tab, pipe
  std::string header = "auto";      ///< or yes, no
  std::string decimal = "auto";     ///< or point, comma
  std::string last_row = "sample";  ///< what the last rows hold: "sample", "totals" or "auto"
};

struct TableLayout {
  char delimiter = ',';
  std::int64_t header_row = 0;     ///< 0: no header, and the columns are named "1", "2", ...
  std::vector<std::string> names;  ///< unique: a second "x" becomes "x (2)", an unnamed one "column 3"
  bool is_json = false;            ///< JSON Lines, whose keys are the names
};

/// Index of a column, ignoring invisible characters, and case if that is unambiguous; names.size() if it is
/// not found.
[[nodiscard]] std::size_t find_column(const std::vector<std::string>& names, std::string_view name);
/// The same for a name or a position from 1 that the user has given. Throws Fault::data if there is none.
[[nodiscard]] std::size_t selected_column(const std::string& path, const std::vector<std::string>& names,
                                          const std::string& name);

/// `wanted` lists required columns: names identify the header row, and numbers are positions in a table
/// without a header. Throws Fault::data if one is missing (suggesting the closest name), or if it is unclear
/// whether the first row is a header.
[[nodiscard]] TableLayout find_layout(const std::string& path, const TableFormat& form,
                                      const std::vector<std::string>& wanted);

/// Iterates over the data rows of a table, skipping blank rows.
class TableRows {
 public:
  TableRows(const std::string& path, const TableFormat& form, const TableLayout& layout);
  /// Like CellReader::next(), with one cell per column. Also throws Fault::data, with row and column, for a
  /// row that is too short or too long.
  [[nodiscard]] bool next(std::vector<std::string>& cells);
  [[nodiscard]] std::int64_t row() const noexcept { return json_ ? json_->row() : reader_.row(); }

 private:
  [[nodiscard]] bool next_record(std::vector<std::string>& cells);

  std::string path_;
  CellReader reader_;
  std::optional<JsonRows> json_;
  std::unordered_map<std::string, std::size_t> column_of_key_;
  std::int64_t skipped_;
  std::vector<std::string> names_;
};

}  // namespace lockstep::data
