// Detects the delimiter and header row of a table. Handles semicolon-separated files, columns aligned with
// spaces, titles and comments above the header, and tables without a header.
#pragma once

#include <array>
#include <cstdint>
#include <optional>
#include <set>
#include <string>
#include <unordered_map>
#include <vector>

#include "data/table/cells.h"
#include "data/table/json_rows.h"

namespace lockstep::data {

/// Format options of a table; "auto" means detect.
struct TableFormat {
  std::string encoding = "auto";          ///< see TextFile
  std::string delimiter = "auto";         ///< or comma, semicolon, tab, pipe, space
  std::string header = "auto";            ///< or yes, no
  std::string decimal = "auto";           ///< or point, comma
  std::string last_row = "sample";        ///< what the last rows hold: "sample", "totals" or "auto"
  std::vector<std::string> missing = {};  ///< CODE or COLUMN=CODE; a number matches in any spelling
  bool may_have_one_column = false;       ///< then spaces are no evidence of columns
};

/// Finds a column by its name. If no name is equal, it ignores invisible characters, and then letter case and
/// a leading '#' if that is unambiguous. The result is the number of columns if there is none.
class ColumnIndex {
 public:
  explicit ColumnIndex(const std::vector<std::string>& names = {});
  [[nodiscard]] std::size_t find(const std::string& name) const;

 private:
  std::array<std::unordered_map<std::string, std::size_t>, 3> places_;  ///< by each of these forms
  std::size_t columns_;
};

struct TableLayout {
  char delimiter = ',';
  std::int64_t header_row = 0;     ///< 0: no header, and the columns are named "1", "2", ...
  std::vector<std::string> names;  ///< unique: a second "x" becomes "x (2)", an unnamed one "column 3"
  bool is_json = false;            ///< JSON Lines, whose keys are the names
  std::int64_t comments = 0;       ///< the rows up to the last leading comment, which may be the header
  std::set<std::int64_t> later_comments = {};  ///< the comments between samples that also begin with '#'
};

/// The column for a name or a position from 1 that the user has given. Throws Fault::data if there is none.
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
  /// Like CellReader::next(), with one cell per column, which is empty for a code of `form.missing`. Also
  /// throws Fault::data, with row and column, for a row that is too short or too long.
  [[nodiscard]] bool next(std::vector<std::string>& cells);
  [[nodiscard]] std::int64_t row() const noexcept { return json_ ? json_->row() : reader_.row(); }
  /// The codes of `form.missing` that no cell has had so far.
  [[nodiscard]] const std::set<std::string>& unused_codes() const noexcept { return unused_codes_; }

 private:
  [[nodiscard]] bool next_record(std::vector<std::string>& cells);
  [[nodiscard]] bool next_line(std::vector<std::string>& cells);

  std::string path_;
  CellReader reader_;
  std::optional<JsonRows> json_;
  std::unordered_map<std::string, std::size_t> column_of_key_;
  std::int64_t skipped_;
  std::set<std::int64_t> later_comments_;
  std::vector<std::string> names_;
  TableFormat form_;
  ColumnIndex index_ = ColumnIndex(names_);
  std::set<std::string> unused_codes_{form_.missing.begin(), form_.missing.end()};
  bool is_aligned_;
};

}  // namespace lockstep::data
