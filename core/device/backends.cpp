// The registry of backends: the only C++ that knows which device folders are built.
#include "core/device/backends.h"

#include <dlfcn.h>

#include <algorithm>
#include <array>

#include "core/device/cuda_obstacle.h"
#include "core/error.h"

namespace lockstep {

namespace {

constexpr std::array kBackends = {
    &host_backend,
#ifdef LOCKSTEP_WITH_CUDA
    &cuda_backend,
#endif
};

constexpr CudaObstacle kNotBuilt{"this build has no CUDA",
                                 "set 'device: cpu', or build with the preset 'cuda'"};

const Backend* find_backend(DeviceKind kind) noexcept {
  const auto found = std::ranges::find_if(kBackends, [=](const Backend* each) { return each->kind == kind; });
  return found == kBackends.end() ? nullptr : *found;
}

}  // namespace

std::optional<CudaObstacle> cuda_obstacle() {
  const auto* obstacle = static_cast<CudaObstacle*>(dlsym(RTLD_DEFAULT, "lockstep_private_cuda_obstacle"));
  if (obstacle == nullptr || obstacle->problem == nullptr) return std::nullopt;
  return *obstacle;
}

const Backend& backend_of(Device device) {
  if (const Backend* backend = find_backend(device.kind)) return *backend;
  const CudaObstacle obstacle = cuda_obstacle().value_or(kNotBuilt);
  throw Error(Fault::device, "device '" + name_of(device) + "' was requested, but " + obstacle.problem,
              obstacle.hint);
}

bool is_built(DeviceKind kind) noexcept { return find_backend(kind) != nullptr; }

int visible_devices(DeviceKind kind, std::string& why) {
  const Backend* backend = find_backend(kind);
  if (backend != nullptr) return backend->visible(why);
  why = cuda_obstacle().value_or(kNotBuilt).problem;
  return 0;
}

bool can_record(Device device) { return backend_of(device).record != nullptr; }

std::unique_ptr<Recording> record_work(Stream& stream, const std::function<void()>& enqueue) {
  const Backend& backend = backend_of(stream.device());
  if (backend.record == nullptr)
    throw Error(Fault::internal, "streams of " + name_of(stream.device()) + " do not support graph capture");
  return backend.record(stream, enqueue);
}

}  // namespace lockstep
