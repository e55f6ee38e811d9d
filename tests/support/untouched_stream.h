// A stream that must be given no work.
#pragma once

#include <gtest/gtest.h>

#include "core/device/stream.h"

namespace lockstep {

class UntouchedStream final : public Stream {
 public:
  [[nodiscard]] Device device() const noexcept override { return {}; }
  void host(std::function<void()> /*work*/) override { ADD_FAILURE() << "work was enqueued"; }
  [[nodiscard]] Event record() override { return {}; }
  void wait(const Event& /*event*/) override {}
  void synchronize() override {}
  void fail(const Error& /*error*/) override {}
};

}  // namespace lockstep
