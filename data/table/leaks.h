// Finds feature columns that determine the target by themselves, such as a simulation's truth values.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "data/table/schema.h"

namespace lockstep::data {

class LeakFinder {
 public:
  /// Keeps a reference to the schema.
  explicit LeakFinder(const TableSchema& schema) : schema_(schema) {}
  /// Adds an encoded training row.
  void add(std::span<const float> features, double target);
  /// A note that lists the suspect columns; empty if there are none, or too few rows to tell.
  [[nodiscard]] std::string note() const;

 private:
  const TableSchema& schema_;
  std::int64_t rows_ = 0;
  /// A uniform sample of the rows.
  std::vector<std::vector<float>> features_;
  std::vector<double> targets_;
};

}  // namespace lockstep::data
