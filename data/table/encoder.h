// Encodes table rows as feature vectors according to the schema of the dataset.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "data/table/schema.h"

namespace lockstep::data {

class TableEncoder {
 public:
  /// The scanned table may order its columns differently and omit the target. Throws Fault::data for a
  /// missing or unreadable column. Keeps references to both arguments.
  TableEncoder(const TableSchema& schema, const TableSurvey& survey);

  /// Writes schema.features() values. Throws Fault::data, with row and column, for an invalid number.
  void encode(const std::vector<std::string>& cells, std::int64_t row, std::span<float> into);
  [[nodiscard]] bool has_target() const noexcept { return target_.has_value(); }
  /// The class index or standardised regression target; none if the value is missing. Throws Fault::data,
  /// with row and column, for an invalid value.
  [[nodiscard]] std::optional<double> target(const std::vector<std::string>& cells, std::int64_t row) const;
  /// Notes about unseen categories, unexpected missing values, and numbers far from those of the training.
  [[nodiscard]] std::vector<std::string> notes() const;

 private:
  struct Place {
    std::size_t cell = 0;
    char decimal = '.';
  };
  struct UnseenValues {
    std::int64_t cells = 0, first_row = 0;
    std::string first;
    void add(const std::string& cell, std::int64_t row);
  };
  [[nodiscard]] std::optional<Place> find(const TableColumn& column) const;
  [[nodiscard]] double number(const TableColumn& column, const Place& place, const std::string& cell,
                              std::int64_t row) const;

  const TableSchema& schema_;
  const TableSurvey& survey_;
  std::vector<Place> places_;
  std::optional<Place> target_;
  std::vector<UnseenValues> unseen_, far_;  ///< one per input column
};

}  // namespace lockstep::data
