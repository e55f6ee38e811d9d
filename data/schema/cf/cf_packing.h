// How the stored numbers of a CF variable become values, and the reader that does it.
#pragma once

#include <cstddef>
#include <limits>
#include <memory>
#include <vector>

#include "core/dtype.h"
#include "data/hdf5/row_reader.h"

namespace lockstep::data {

/// Numbers from low to high, both included. NaN lies in none.
struct NumberRange {
  double low = -std::numeric_limits<double>::infinity();
  double high = std::numeric_limits<double>::infinity();
};

/// Value = stored * scale + offset, unless the stored number is missing or not valid.
struct Packing {
  double scale = 1, offset = 0;
  NumberRange signs;  ///< stored numbers outside have the wrong sign: `turn` is added below, taken off above
  double turn = 0;
  NumberRange valid;
  std::vector<NumberRange> missing;

  [[nodiscard]] bool scales() const noexcept { return scale != 1 || offset != 0; }
};

/// Gives rows of `elements` values as `into` (any but f16, bf16 and u16) of rows that `stored` gives as
/// `from`.
[[nodiscard]] std::unique_ptr<RowReader> unpack_rows(std::unique_ptr<RowReader> stored,
                                                     const Packing& packing, std::size_t elements, Dtype from,
                                                     Dtype into);

}  // namespace lockstep::data
