// Compressor state that can be rolled back. Whether a step is accepted (its gradients were finite) is known
// only after its buckets were exchanged. A compressor therefore modifies `current` and leaves `committed`
// unchanged; the next step first commits the change if the last step was accepted, or else reverts it.
#pragma once

#include <cstdint>
#include <memory>

#include "core/device/memory.h"
#include "core/device/stream.h"

namespace lockstep::comm {

/// One i32 on the device: 1 when the last step was accepted. Shared by all state of an exchange.
using AcceptedFlag = std::shared_ptr<FlatArray>;

class RevertibleState {
 public:
  RevertibleState() = default;
  RevertibleState(AcceptedFlag accepted, Dtype dtype, std::int64_t count);

  [[nodiscard]] FlatSpan committed() const noexcept { return committed_.span; }
  [[nodiscard]] FlatSpan current() const noexcept { return current_.span; }
  [[nodiscard]] const AcceptedFlag& accepted() const noexcept { return accepted_; }
  /// Enqueues; afterwards both copies are equal.
  void commit_or_restore(Stream& stream);
  /// The copy that the last step's outcome makes valid. Blocking: no stream may be using it.
  [[nodiscard]] FlatSpan valid_copy() const;

 private:
  AcceptedFlag accepted_;
  FlatArray committed_, current_;
};

}  // namespace lockstep::comm
