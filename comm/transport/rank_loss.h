// Failed and lost ranks. Only the MPI world has a heartbeat; for the others these functions find nothing.
#pragma once

#include <optional>
#include <string>

#include "comm/transport.h"
#include "comm/transport/isolated_world.h"
#include "core/error.h"

namespace lockstep::comm {

/// World::fault_handler(). Callers use the free functions of the same names.
class FaultHandler {
 public:
  virtual ~FaultHandler() = default;
  [[nodiscard]] virtual std::string lost_host() const = 0;
  [[nodiscard]] virtual std::optional<Error> loss_error() const = 0;
  virtual void announce_failure() const = 0;
  [[nodiscard]] virtual bool peer_has_failed() const = 0;
  virtual void run_isolated(const IsolatedWork& work) const = 0;
};

/// The host of the rank that was lost; empty if none is known.
[[nodiscard]] inline std::string lost_host(const World& world) {
  return world.fault_handler() != nullptr ? world.fault_handler()->lost_host() : "";
}

/// Describes a rank that was lost and cannot report that itself, if one is known.
[[nodiscard]] inline std::optional<Error> loss_error(const World& world) {
  return world.fault_handler() != nullptr ? world.fault_handler()->loss_error() : std::nullopt;
}

/// Makes the collectives of all ranks fail without ending their processes. Does not block.
inline void announce_failure(const World& world) {
  if (world.fault_handler() != nullptr) world.fault_handler()->announce_failure();
}

/// Whether another rank has left the job with an error, which it reports itself.
[[nodiscard]] inline bool peer_has_failed(const World& world) {
  return world.fault_handler() != nullptr && world.fault_handler()->peer_has_failed();
}

}  // namespace lockstep::comm
