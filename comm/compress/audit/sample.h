// Reads the sample of an *audit*, which covers one step. Each rank takes the values of each tensor at the
// same random *places*, before and after the exchange, and an exact all-reduce sums them.
// python/lockstep/_base/audit/sampling.py fills the buffer, whose sections are in this order:
//
//   1 flag | kHashBits bits of the hash of the decoded values | per tensor, the squared norm of the input |
//   likewise of the result | per tensor, kSampledValues inputs | likewise decoded values
#pragma once

#include <array>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

namespace lockstep::comm::audit {

inline constexpr std::size_t kSampledValues = 128;  ///< of each tensor
inline constexpr std::size_t kHashBits = 20;

using SampledValues = std::array<double, kSampledValues>;

/// The ranks of an exchange.
struct Members {
  int ranks = 1;
  bool is_sharded = false;  ///< each rank decodes only a part of each tensor; otherwise all decode the same
};

struct SampledTensor {
  std::string name;
  std::int64_t size = 1;  ///< in values, without padding
  double factor = 1;      ///< the result should be this multiple of the sum over the ranks
  double underflow = 0;   ///< the error that the gradient's own type can cause near zero
};

/// One tensor in one audit. The values are in units of its root mean square, so the loss scale does not
/// matter. They are NaN if the tensor is not finite.
struct Measurement {
  std::string name;
  SampledValues exact{};  ///< of the true result
  SampledValues decoded{};
  double scale = 1;       ///< the mean square of the ranks' parts or of their result, whichever is larger
  double resolution = 0;  ///< the squared error that the gradient's own type can cause
  bool is_empty = false;  ///< the exchange has turned all of the tensor into zeros
};

struct Reading {
  std::vector<Measurement> tensors;
  bool any_flag = false;  ///< some rank has set its flag
};

/// Returns what the summed buffer says about `tensors`, or nothing if the ranks should have decoded the same
/// values but have not. Throws Fault::internal if the buffer has the wrong size.
[[nodiscard]] std::optional<Reading> read_sample(std::span<const float> sums,
                                                 std::span<const SampledTensor> tensors, Members members);

/// Returns false for a tensor with NaN or Inf, which the script handles and the audit skips.
[[nodiscard]] bool is_finite(const Measurement& found);

[[nodiscard]] double mean_product(const SampledValues& left, const SampledValues& right);
[[nodiscard]] inline double mean_square(const SampledValues& values) { return mean_product(values, values); }

}  // namespace lockstep::comm::audit
