// The feature encoding of a table: numeric columns are standardised, categorical columns are one-hot encoded.
// The schema is stored in the dataset so that new tables are encoded in the same way.
#pragma once

#include <cstdint>
#include <string>
#include <vector>

#include "data/table/survey.h"

namespace lockstep::data {

/// A feature or target column.
struct TableColumn {
  std::string name;
  /// Sorted categories; an empty string represents a missing value. Empty for a numeric column.
  std::vector<std::string> words;
  char decimal = '.';  ///< decimal separator of the training table
  double mean = 0, deviation = 1;
  bool gaps = false;  ///< numeric column with missing values: adds an indicator feature

  [[nodiscard]] bool numbers() const noexcept { return words.empty(); }
  /// Number of features that encode this column.
  [[nodiscard]] std::int64_t features() const noexcept;
};

struct TableSchema {
  std::vector<TableColumn> inputs;
  TableColumn target;                     ///< its categories are the classes, in label order
  bool named = true;                      ///< has a header; otherwise columns are matched by position
  std::int64_t columns = 0;               ///< number of columns, including dropped ones
  std::vector<std::string> missing = {};  ///< see TableFormat

  [[nodiscard]] bool classifies() const noexcept { return !target.numbers(); }
  [[nodiscard]] std::int64_t features() const noexcept;
  /// JSON serialisation. from_text() throws Fault::data, mentioning `origin`, for invalid input.
  [[nodiscard]] std::string to_text() const;
  [[nodiscard]] static TableSchema from_text(const std::string& text, const std::string& origin);
};

/// Column options set by the user; the rest is inferred from the data.
struct TableColumnOptions {
  std::string target;
  std::string task = "auto";         ///< or classes, numbers
  std::vector<std::string> columns;  ///< feature columns; empty: all
  std::vector<std::string> leave_out;
  std::vector<std::string> categories;  ///< treated as categorical even if numeric
  std::int64_t most_categories = 100;   ///< columns with more categories are dropped
  bool keeps_case = false;              ///< see merged_classes()
};

/// Infers the type of each column and reports automatic decisions in `notes`. Throws Fault::data for an
/// unreadable column, and if no feature column remains.
[[nodiscard]] TableSchema infer_table_schema(const TableSurvey& survey, const TableColumnOptions& wishes,
                                             std::vector<std::string>& notes);

}  // namespace lockstep::data
