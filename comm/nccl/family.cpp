#include "comm/nccl/family.h"

#include <spdlog/fmt/fmt.h>

#include <chrono>
#include <future>
#include <thread>
#include <utility>

#include "core/cuda/cuda.h"

namespace lockstep::comm {

namespace {

void abort_together(const std::vector<std::shared_ptr<Communicator>>& communicators) {
  std::vector<std::jthread> aborts;
  for (const auto& each : communicators) aborts.emplace_back([&each] { each->abort(); });
}

}  // namespace

void CommunicatorFamily::add(std::shared_ptr<Communicator> communicator) {
  const std::lock_guard lock(mutex_);
  all_.push_back(std::move(communicator));
}

void CommunicatorFamily::remove(const std::shared_ptr<Communicator>& communicator) {
  const std::lock_guard lock(mutex_);
  std::erase(all_, communicator);
}

std::vector<std::shared_ptr<Communicator>> CommunicatorFamily::members() {
  const std::lock_guard lock(mutex_);
  return all_;
}

void CommunicatorFamily::abort(const Error& error) {
  failure_.set(error);
  abort_together(members());
}

void CommunicatorFamily::connect(const Operation& operation, const TransportSite& site, Watchpost* post,
                                 std::function<void()> call) {
  std::packaged_task<void()> task([device = site.device, call = std::move(call)]() mutable {
    if (device.kind == DeviceKind::cuda) cuda::use(device);
    std::exchange(call, nullptr)();  // releases what it owns before the caller continues
  });
  std::future<void> result = task.get_future();
  std::thread(std::move(task)).detach();
  const auto start = std::chrono::steady_clock::now();
  while (result.wait_for(std::chrono::milliseconds(20)) != std::future_status::ready) {
    if (const auto error = failure_.get()) throw Error(*error);
    const double waited_s = std::chrono::duration<double>(std::chrono::steady_clock::now() - start).count();
    if (post != nullptr && post->hopeless()) abandon(post->report(operation, waited_s), std::move(result));
    if (waited_s > site.deadline_s)
      abandon({Fault::communication,
               fmt::format("{}: NCCL did not connect to the other ranks within {:g} s", operation.name,
                           site.deadline_s),
               "look for a rank that failed or is slow, check NCCL_SOCKET_IFNAME and the firewall, or rerun "
               "with NCCL_DEBUG=INFO"},
              std::move(result));
  }
  result.get();
}

void CommunicatorFamily::abandon(const Error& error, std::future<void> call) {
  failure_.set(error);
  auto all = members();
  for (const auto& each : all) each->abandon();
  // A call that connects late still launches its kernel. No watch knows of it, and it would wait for ever for
  // peers that have given up, as would every cudaFree after it.
  std::thread([all = std::move(all), call = std::move(call)] {
    call.wait();
    abort_together(all);
  }).detach();
  throw Error(error);
}

}  // namespace lockstep::comm
