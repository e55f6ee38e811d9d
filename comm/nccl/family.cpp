#include "comm/nccl/family.h"

#include <spdlog/fmt/fmt.h>

#include <chrono>
#include <future>
#include <thread>
#include <utility>

#include "core/cuda/cuda.h"

namespace lockstep::comm {

void CommunicatorFamily::add(Communicator& communicator) {
  const std::lock_guard lock(mutex_);
  all_.push_back(&communicator);
}

void CommunicatorFamily::remove(Communicator& communicator) {
  const std::lock_guard lock(mutex_);
  std::erase(all_, &communicator);
}

void CommunicatorFamily::abort(const Error& error) {
  failure_.set(error);
  const std::lock_guard lock(mutex_);
  std::vector<std::jthread> aborts;
  for (Communicator* each : all_) aborts.emplace_back([each] { each->abort(); });
}

void CommunicatorFamily::connect(const Operation& operation, const TransportSite& site, Watchpost* post,
                                 std::function<void()> call) {
  std::packaged_task<void()> task([device = site.device, call = std::move(call)] {
    if (device.kind == DeviceKind::cuda) cuda::use(device);
    call();
  });
  std::future<void> result = task.get_future();
  std::thread(std::move(task)).detach();
  const auto start = std::chrono::steady_clock::now();
  while (result.wait_for(std::chrono::milliseconds(20)) != std::future_status::ready) {
    if (const auto error = failure_.get()) throw Error(*error);
    const double waited_s = std::chrono::duration<double>(std::chrono::steady_clock::now() - start).count();
    if (post != nullptr && post->hopeless()) abandon(post->report(operation, waited_s));
    if (waited_s > site.deadline_s)
      abandon({Fault::communication,
               fmt::format("{}: NCCL did not connect to the other ranks within {:g} s", operation.name,
                           site.deadline_s),
               "look for a rank that failed or is slow, check NCCL_SOCKET_IFNAME and the firewall, or rerun "
               "with NCCL_DEBUG=INFO"});
  }
  result.get();
}

void CommunicatorFamily::abandon(const Error& error) {
  failure_.set(error);
  // Whoever holds the lock is aborting all communicators, and may be waiting for the caller's CUDA graphs.
  if (const std::unique_lock lock(mutex_, std::try_to_lock); lock.owns_lock())
    for (Communicator* each : all_) each->abandon();
  throw Error(error);
}

}  // namespace lockstep::comm
