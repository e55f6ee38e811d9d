// Run-time choice of the instruction set for hot loops, without -march=native. A loop is inlined into one
// clone per instruction set. The target_clones attribute would not do: Clang cannot clone templates. CMake
// sets LOCKSTEP_TARGET_CLONES on x86-64, except in instrumented builds.
#pragma once

#include <type_traits>

#include "core/inline.h"

/// Before a function that is only called as vectorised<function>(...).
#define LOCKSTEP_HOT_LOOP LOCKSTEP_INLINE

/// Before a loop whose arrays are identical or disjoint. It must not reduce floats into a scalar, because
/// Clang would reorder the operations.
#ifdef __clang__
#define LOCKSTEP_IVDEP _Pragma("clang loop vectorize(assume_safety)")
#else
#define LOCKSTEP_IVDEP _Pragma("GCC ivdep")
#endif

namespace lockstep {

/// `plain` is the compiler's default, such as SSE2 or NEON.
enum class VectorSet { plain, avx2, avx512 };

/// The widest instruction set that both this build and this CPU support.
LOCKSTEP_INLINE VectorSet vector_set() noexcept {
#if LOCKSTEP_TARGET_CLONES
  if (__builtin_cpu_supports("avx2") && __builtin_cpu_supports("fma") && __builtin_cpu_supports("bmi") &&
      __builtin_cpu_supports("bmi2")) {
    const bool avx512 = __builtin_cpu_supports("avx512f") && __builtin_cpu_supports("avx512bw") &&
                        __builtin_cpu_supports("avx512dq") && __builtin_cpu_supports("avx512vl");
    return avx512 ? VectorSet::avx512 : VectorSet::avx2;
  }
#endif
  return VectorSet::plain;
}

inline const char* vector_set_name() noexcept {
  if (vector_set() != VectorSet::plain) return vector_set() == VectorSet::avx512 ? "AVX-512" : "AVX2";
#if defined(__x86_64__)
  return "SSE2";
#elif defined(__aarch64__)
  return "NEON";
#else
  return "generic";
#endif
}

/// Whether to use the kernels that need AVX2 or wider to be faster than oneDNN.
inline bool has_wide_vectors() noexcept {
#if defined(__x86_64__) && !LOCKSTEP_TARGET_CLONES
  return true;  // sanitizers and coverage must see the kernels of a release build
#else
  return vector_set() != VectorSet::plain;
#endif
}

/// Compiles each of three inlined functions for its instruction set.
template <auto kPlain, auto kAvx2, auto kAvx512, class Result, class... Args>
struct Clones {
  [[gnu::noinline]] static Result plain(Args... args) { return kPlain(args...); }
#if LOCKSTEP_TARGET_CLONES
  // Unlike "arch=", feature lists add to the user's -march, so inlining remains possible.
  [[gnu::target("avx2,fma,bmi,bmi2,popcnt")]] static Result avx2(Args... args) { return kAvx2(args...); }
  [[gnu::target("avx2,fma,bmi,bmi2,popcnt,avx512f,avx512bw,avx512dq,avx512vl")]] static Result avx512(
      Args... args) {
    return kAvx512(args...);
  }
#endif

  LOCKSTEP_INLINE static Result call([[maybe_unused]] bool allow_avx512, Args... args) {
#if LOCKSTEP_TARGET_CLONES
    const VectorSet set = vector_set();
    if (set == VectorSet::avx512 && allow_avx512) return avx512(args...);
    if (set != VectorSet::plain) return avx2(args...);
#endif
    return plain(args...);
  }
  static Result widest(Args... args) { return call(true, args...); }
};

template <auto kLoop, class Result, class... Args>
constexpr auto widest_clone(Result (* /*signature*/)(Args...)) {
  return &Clones<kLoop, kLoop, kLoop, Result, Args...>::widest;
}
/// A LOCKSTEP_HOT_LOOP, compiled for vector_set(). All clones give the same bits if the loop fixes its order
/// of operations, because multiplications and additions are never fused (-ffp-contract=off).
template <auto kLoop>
constexpr auto vectorised = widest_clone<kLoop>(kLoop);

template <int kLanes, class Work>
LOCKSTEP_INLINE void call_with_lanes(const Work& work) {
  work(std::integral_constant<int, kLanes>{});
}

/// For loops with explicit vectors: calls work(lanes), compiled for vectors of that many floats. They are 16
/// with AVX-512 if `most` allows, 8 with AVX2, and otherwise 4. `work` and all that it calls must be inlined.
template <class Work>
void on_vectors(int most, const Work& work) {
  Clones<&call_with_lanes<4, Work>, &call_with_lanes<8, Work>, &call_with_lanes<16, Work>, void,
         const Work&>::call(most >= 16, work);
}

}  // namespace lockstep
