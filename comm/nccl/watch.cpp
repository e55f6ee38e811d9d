#include "comm/nccl/watch.h"

#include <utility>

#include "core/cuda/cuda.h"
#include "core/error.h"

namespace lockstep::comm {

namespace {

constexpr auto kLookEvery = std::chrono::milliseconds(20);  // deadlines are seconds
constexpr double kBlocked_s = 1;                            // a query of an event takes microseconds

double seconds_since(std::chrono::steady_clock::time_point start) {
  return std::chrono::duration<double>(std::chrono::steady_clock::now() - start).count();
}

Error asynchronous_failure(ncclResult_t result, const Operation& operation) {
  const std::string detail = ncclGetLastError(nullptr);
  return cuda::library_error({Fault::communication,
                              std::string(operation.name) + ": NCCL failed: " + ncclGetErrorString(result) +
                                  (detail.empty() ? "" : ": " + detail),
                              "check the other ranks' logs for a failed rank or network link"});
}

}  // namespace

NcclWatch::NcclWatch(std::shared_ptr<Communicator> communicator, std::shared_ptr<CommunicatorFamily> family,
                     std::shared_ptr<Watchpost> post, int rank, const TransportSite& site)
    : family_(std::move(family)), post_(std::move(post)), rank_(rank), site_(site) {
  add(std::move(communicator));
  poller_.emplace("nccl watch", [this](Watchdog& self) { serve(self); });
  guard_.emplace("nccl deadline", [this](Watchdog& self) { guard(self); });
}

NcclWatch::~NcclWatch() {
  poller_.reset();  // first, so that the deadline still applies if it is blocked in CUDA
  guard_.reset();
  for (const auto& each : communicators_) family_->remove(each);
}

void NcclWatch::add(std::shared_ptr<Communicator> communicator) {
  family_->add(communicator);
  const std::lock_guard lock(mutex_);
  communicators_.push_back(std::move(communicator));
}

void NcclWatch::add(const Operation& operation, Event begin, Event end, Stream& stream) {
  if (post_) post_->publish(position_in(operation, true));
  const std::lock_guard lock(mutex_);
  watched_.push_back({operation, std::move(begin), std::move(end), &stream, {}, false});
}

ncclResult_t NcclWatch::asynchronous_error() const {
  for (const auto& each : communicators_) {
    const ncclResult_t error = each->asynchronous_error();
    if (error != ncclSuccess) return error;
  }
  return ncclSuccess;
}

void NcclWatch::serve(Watchdog& self) {
  try {
    // Without a device, destroying an event would open a context on GPU 0.
    if (site_.device.kind == DeviceKind::cuda) cuda::use(site_.device);
  } catch (const Error& error) {
    return family_->abort(error);
  }
  while (self.sleep(kLookEvery)) {
    std::unique_lock lock(mutex_);
    const ncclResult_t result = asynchronous_error();
    const bool late = look(lock);
    if (!late && (result == ncclSuccess || watched_.empty())) continue;
    const Watched& first = watched_.front();
    std::optional<Error> error;
    if (!late) call_cuda(lock, [&] { error = asynchronous_failure(result, first.operation); });
    lock.unlock();  // whoever holds the graphs that an abort waits for may come to add()
    if (late) error = report(first.operation, first.began);
    // The stream fails first, so that nobody takes what the aborted kernels leave for a result.
    first.stream->fail(*error);
    return family_->abort(*error);
  }
}

void NcclWatch::guard(Watchdog& self) {
  while (self.sleep(std::chrono::duration<double>(kBlocked_s))) {
    std::unique_lock lock(mutex_);
    if (!in_cuda_since_ || seconds_since(*in_cuda_since_) < kBlocked_s || !expired(*in_cuda_since_)) continue;
    const Clock::time_point since = *in_cuda_since_;
    const Operation operation = watched_.front().operation;
    lock.unlock();
    return family_->abort(report(operation, since));
  }
}

void NcclWatch::call_cuda(std::unique_lock<std::mutex>& lock, const std::function<void()>& calls) {
  in_cuda_since_ = Clock::now();
  lock.unlock();
  calls();
  lock.lock();
  in_cuda_since_.reset();
}

bool NcclWatch::look(std::unique_lock<std::mutex>& lock) {
  for (; !watched_.empty(); watched_.pop_front()) {
    Watched& first = watched_.front();
    bool ended = false;
    call_cuda(lock, [&] {
      ended = first.end.complete();
      if (ended) {
        first.begin = first.end = Event();
      } else if (!first.running && first.begin.complete()) {
        first.running = true;
        first.began = Clock::now();
      }
    });
    if (!ended) return first.running && expired(first.began);
    if (post_) post_->publish(position_in(first.operation, false));
  }
  return false;
}

bool NcclWatch::expired(Clock::time_point since) const {
  return seconds_since(since) > site_.deadline_s || (post_ && post_->hopeless());
}

Error NcclWatch::report(const Operation& operation, Clock::time_point since) const {
  const double waited_s = seconds_since(since);
  if (post_) return post_->report(operation, waited_s);
  return Error(DeadlineExpired({rank_, operation, waited_s, {}, {}}));
}

}  // namespace lockstep::comm
