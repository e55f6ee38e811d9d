// The failure state of a CUDA stream or a transport. Kernels that are already enqueued cannot be cancelled,
// so a failure also raises a flag that they can read.
#pragma once

#include <cstdint>
#include <memory>
#include <vector>

#include "core/device/stream.h"
#include "core/error.h"

namespace lockstep::cuda {

/// Keeps the first error. Thread-safe, and makes no CUDA calls.
class Failure {
 public:
  /// When this returns, all direct and indirect dependents have failed too, and their flags are raised.
  void set(const Error& error);
  [[nodiscard]] std::shared_ptr<const Error> get() const;
  /// `dependent` fails when this does, or now if it has. Cycles are allowed.
  void propagate_to(const std::shared_ptr<Failure>& dependent);
  /// A later failure sets *flag to 1. Null detaches the flag.
  void attach(std::uint32_t* flag);

 private:
  void spread(const std::shared_ptr<const Error>& error);

  std::shared_ptr<const Error> error_;
  std::uint32_t* flag_ = nullptr;
  std::vector<std::weak_ptr<Failure>> dependents_;
};

[[nodiscard]] const std::shared_ptr<Failure>& stream_failure(Stream& stream);
/// In pinned memory: nonzero once the stream has failed. It can change during a kernel, so only one thread
/// should read it.
[[nodiscard]] const volatile std::uint32_t* failure_flag(Stream& stream);

}  // namespace lockstep::cuda
