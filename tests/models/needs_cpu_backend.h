// Tests of the cpu backend skip themselves in a build without it, those in bf16 on a processor without that.
// The backend is not asked: an error in it must fail the test.
#pragma once

#include <gtest/gtest.h>

namespace lockstep::models {

inline bool processor_has_bf16() {
#ifdef __x86_64__
  return __builtin_cpu_supports("avx512bf16") != 0;
#else
  return false;
#endif
}

#define LOCKSTEP_NEEDS_CPU_BACKEND() \
  if (LOCKSTEP_TEST_CPU == 0) GTEST_SKIP() << "no cpu backend in this build"

#define LOCKSTEP_NEEDS_BF16()   \
  LOCKSTEP_NEEDS_CPU_BACKEND(); \
  if (!lockstep::models::processor_has_bf16()) GTEST_SKIP() << "this processor lacks AVX512-BF16"

class NeedsCpuBackend : public ::testing::Test {
 protected:
  void SetUp() override { LOCKSTEP_NEEDS_CPU_BACKEND(); }
};

}  // namespace lockstep::models
