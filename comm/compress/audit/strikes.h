// Decides whether an exchange estimates the mean at all. A *strike* is an audit in which a tensor is far from
// the true mean. Only strikes in a row are a fault.
#pragma once

#include <map>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "comm/compress/audit/sample.h"

namespace lockstep::comm::audit {

/// What the audit accepts from a working compressor.
struct Tolerance {
  /// The largest squared error, where 1 is as large as the tensor itself. Some compressors have no bound.
  std::optional<double> error;
  double cosine = -1;  ///< the smallest with the true mean; it counts only without a bound
};

class Strikes {
 public:
  /// Takes the tensors of an audit, each with its tolerance. Returns the names of those with a fault.
  [[nodiscard]] std::vector<std::string> add(std::span<const Measurement> tensors,
                                             std::span<const Tolerance> tolerances);
  /// Returns whether the latest audit was a strike for any tensor.
  [[nodiscard]] bool any() const { return !bounded_.empty() || unbounded_ > 0; }

 private:
  struct Series {
    int strikes = 0;
    double squared_error = 0;  ///< of the latest strike, in the gradient's own units
  };

  std::map<std::string, Series> bounded_;  ///< by tensor
  /// The tensors without a bound strike only all together, because a single one may be far off by chance.
  int unbounded_ = 0;
};

}  // namespace lockstep::comm::audit
