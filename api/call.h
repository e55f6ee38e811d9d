// What the functions of the C API share.
#pragma once

#include <functional>
#include <memory>
#include <optional>

#include "comm/transport.h"

struct lockstep_context {
  std::unique_ptr<lockstep::comm::World> world;
  /// Fortran handle of a duplicate of its ranks, from which groups are created. A carried world has none.
  std::optional<int> communicator;
};

namespace lockstep::api {

/// Runs the body of an API function. Returns LOCKSTEP_OK, or the status of what it throws, which becomes the
/// thread's last error.
[[nodiscard]] int guarded(const std::function<void()>& body) noexcept;

/// Throws Fault::config if an argument is null.
void require_argument(const void* argument, const char* name);

}  // namespace lockstep::api
