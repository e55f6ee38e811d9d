// Explicit SIMD types for loops that the compiler does not vectorise. Use them inside on_vectors()
// (core/cpu_dispatch.h) to match the processor's vector width: wider vectors would spill to memory.
#pragma once

#include <cstdint>

#include "core/cpu_dispatch.h"
#include "core/inline.h"

namespace lockstep {

/// Vectors of kLanes floats, in registers and in unaligned memory.
template <int kLanes>
struct Wide {
  using Value [[gnu::vector_size(4 * kLanes)]] = float;
  using Whole [[gnu::vector_size(4 * kLanes)]] = std::int32_t;
  /// A struct, because Clang 14 ignores the alignment of a type alias in templates.
  struct [[gnu::packed, gnu::aligned(4), gnu::may_alias]] Stored {
    Value value;
  };
};
/// Copy or assign the `value` of the result: a reference to it would be taken as aligned.
template <int kLanes>
LOCKSTEP_INLINE typename Wide<kLanes>::Stored& at(float* p) {  // NOLINT(readability-non-const-parameter)
  return *reinterpret_cast<typename Wide<kLanes>::Stored*>(p);
}
template <int kLanes>
LOCKSTEP_INLINE const typename Wide<kLanes>::Stored& at(const float* p) {
  return *reinterpret_cast<const typename Wide<kLanes>::Stored*>(p);
}

}  // namespace lockstep
