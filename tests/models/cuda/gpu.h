// Tests that need a GPU skip themselves, saying why, where none is visible.
#pragma once

#include <gtest/gtest.h>

#include <string>

#include "core/device/backends.h"
#include "core/error.h"
#include "models/ops/kernel.h"

namespace lockstep::models::testing {

/// Empty if a GPU is visible. The backend is not asked: an error in it must fail the test.
inline std::string why_no_gpu() {
  std::string why;
  return visible_devices(DeviceKind::cuda, why) == 0 ? why : "";
}

}  // namespace lockstep::models::testing

/// First line of a test that needs a GPU.
#define LOCKSTEP_NEEDS_GPU() \
  if (const std::string why = lockstep::models::testing::why_no_gpu(); !why.empty()) GTEST_SKIP() << why
