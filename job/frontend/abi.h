// Conversions between the C API and the types of the trainer.
#pragma once

#include <algorithm>
#include <cstring>
#include <functional>
#include <span>
#include <vector>

#include "core/error.h"
#include "core/tensor/microbatch.h"
#include "include/lockstep/model.h"

namespace lockstep::trainer {

/// The calling thread's error, behind lockstep_fail() and lockstep_error_message().
[[nodiscard]] Error& last_api_error();

/// Runs a callback of the caller. Throws what it reported with lockstep_fail() unless it returns LOCKSTEP_OK.
void run_callback(const char* name, const std::function<int()>& callback);

/// Throws Fault::config for an impossible size, or if fields beyond the `known` bytes are set.
void check_struct_size(std::span<const std::byte> given, std::size_t known);

/// Copies a struct of the caller, which may have been compiled with fewer or more fields.
template <class Struct>
[[nodiscard]] Struct versioned(const Struct& given) {
  check_struct_size({reinterpret_cast<const std::byte*>(&given), given.struct_size}, sizeof given);
  Struct known{};
  std::memcpy(&known, &given, std::min(given.struct_size, sizeof known));
  return known;
}

/// A microbatch without its padding. Refers to the elements of the original's tensors.
class BatchView {
 public:
  BatchView(Microbatch batch, bool training, std::uint64_t seed);
  BatchView(const BatchView&) = delete;
  BatchView& operator=(const BatchView&) = delete;
  [[nodiscard]] const lockstep_batch* get() const noexcept { return &view_; }

 private:
  Microbatch batch_;
  std::vector<lockstep_tensor> tensors_;
  lockstep_batch view_{};
};

}  // namespace lockstep::trainer
