// Which compressor sends a slot: a pure function of its name and shape.
#pragma once

#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "comm/compress/options.h"
#include "core/tensor/parameters.h"

namespace lockstep::comm {

/// The default uncompressed warm-up is a fifth of the run. The authors of 1-bit Adam use 15-20 %, and
/// docs/benchmarks/communication.md reports what fewer steps cost.
inline constexpr std::int64_t kExactPart = 5;

/// Whether `name` matches `pattern`, in which * stands for any letters and ? for one.
[[nodiscard]] bool matches(std::string_view pattern, std::string_view name);

class SlotRules {
 public:
  /// Throws Fault::config for a rule that is not "pattern=name" or names no compressor.
  explicit SlotRules(const CompressionOptions& options);
  /// The compressors that may send something, each once, in alphabetical order.
  [[nodiscard]] std::set<std::string> names() const;
  /// The compressor of `slot`; "none": it is summed exactly. Slots of one dimension or fewer than
  /// min_elements always are.
  [[nodiscard]] std::string choose(const Slot& slot) const;
  /// Patterns that match none of `slots` but such as are always summed exactly.
  [[nodiscard]] std::vector<std::string> idle(std::span<const Slot> slots) const;
  /// `slots` by compressor, each in order.
  [[nodiscard]] std::vector<std::pair<std::string, std::vector<const Slot*>>> deal(
      std::span<const Slot> slots) const;

 private:
  [[nodiscard]] bool always_exact(const Slot& slot) const;

  std::string fallback_;
  std::int64_t min_elements_;
  std::vector<std::pair<std::string, std::string>> rules_;
};

}  // namespace lockstep::comm
