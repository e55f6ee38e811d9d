// Unpacks the stored values of a CF variable.
#pragma once

#include <cstddef>
#include <limits>
#include <vector>

#include "core/dtype.h"
#include "data/schema/stored_tensor.h"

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

/// Makes the tensor read as its unpacked values, in `dtype`: f64, f32, i64, i32 or u8. Missing ones become
/// kMissing.
void unpack_rows(StoredTensor& tensor, const Packing& packing, Dtype dtype);

}  // namespace lockstep::data
