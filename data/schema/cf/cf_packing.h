// Unpacks the stored values of a CF variable.
#pragma once

#include <cstddef>
#include <limits>
#include <memory>
#include <vector>

#include "core/dtype.h"
#include "data/hdf5/row_reader.h"

namespace lockstep::data {

/// The closed interval [low, high]. Never contains NaN.
struct NumberRange {
  double low = -std::numeric_limits<double>::infinity();
  double high = std::numeric_limits<double>::infinity();
};

/// Value = stored * scale + offset, unless the stored number is missing or not valid.
struct Packing {
  double scale = 1, offset = 0;
  NumberRange signs;  ///< corrects signedness: `turn` is added below this range and subtracted above it
  double turn = 0;
  NumberRange valid;
  std::vector<NumberRange> missing;

  [[nodiscard]] bool scales() const noexcept { return scale != 1 || offset != 0; }
};

/// Wraps `stored`, whose rows have `elements` values of dtype `from`, in a reader that unpacks them to dtype
/// `into` (any except f16, bf16 and u16).
[[nodiscard]] std::unique_ptr<RowReader> unpack_rows(std::unique_ptr<RowReader> stored,
                                                     const Packing& packing, std::size_t elements, Dtype from,
                                                     Dtype into);

}  // namespace lockstep::data
