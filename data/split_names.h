// Recognises common split names ("Train", "val", "test_set") and tensor names that include a split
// ("x_train"). Used for both image directories and HDF5 groups.
#pragma once

#include <string>
#include <string_view>

namespace lockstep::data {

enum class SplitKind { none, train, validation, test };

/// The split that a directory or group name denotes, ignoring case; `none` for other names.
[[nodiscard]] SplitKind split_kind(std::string_view name);

/// "train", "validation" or "test"; empty for `none`.
[[nodiscard]] std::string_view split_name(SplitKind kind);

/// A parsed tensor name: "X_train", "trainSetX" and "x-train" give `train` and "x".
struct SplitTensorName {
  SplitKind kind = SplitKind::none;
  std::string tensor;  ///< the remainder in lower case; the full name if it includes no split
};
[[nodiscard]] SplitTensorName parse_tensor_name(std::string_view name);

}  // namespace lockstep::data
