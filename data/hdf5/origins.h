// Where the samples of an imported split came from. The subgroup "origin" has the datasets "names" (files, or
// matches in files) and "runs", whose rows are the first sample of a run, the index of its name, and its
// first row.
#pragma once

#include <array>
#include <cstdint>
#include <string>
#include <vector>

#include "data/hdf5/hdf5_file.h"

namespace lockstep::data {

class SampleOrigins {
 public:
  SampleOrigins() = default;
  /// Reads those of a split; empty if it has none.
  SampleOrigins(const Hdf5File& file, const std::string& group);

  /// The samples from `sample` on are the rows of `name` from `row` on. `row` is -1 if `name` is one sample.
  void add(std::int64_t sample, const std::string& name, std::int64_t row);
  void write(Hdf5File& file, const std::string& group) const;
  [[nodiscard]] bool empty() const noexcept { return runs_.empty(); }
  /// "day.h5:/run3[17]".
  [[nodiscard]] std::string text(std::int64_t sample) const;

 private:
  std::vector<std::string> names_;
  std::vector<std::array<std::int64_t, 3>> runs_;
};

}  // namespace lockstep::data
