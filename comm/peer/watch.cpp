#include "comm/peer/watch.h"

#include <chrono>
#include <cstring>
#include <string>
#include <thread>
#include <utility>

#include "core/cuda/cuda.h"
#include "core/error.h"

namespace lockstep::comm {

namespace {

constexpr auto kLookEvery = std::chrono::milliseconds(20);  // deadlines are seconds
/// Copies that are enqueued after the wait write to the peers' gradients once it is aborted.
constexpr auto kLetPeersUpdate = std::chrono::seconds(1);

/// The GPU writes while we read; a field that is a moment old does no harm.
Notes read(const Notes* from) {
  Notes notes;
  std::memcpy(&notes, from, sizeof notes);
  std::atomic_thread_fence(std::memory_order_acquire);
  return notes;
}

Operation operation_of(const Notes& notes) {
  return {"peer all-reduce", notes.begun, notes.bucket, notes.bytes};
}

/// Not Fault::communication, after which the rank would save its replica.
Error overtaken_error(int rank) {
  return {Fault::internal,
          "another rank aborted a peer all-reduce before rank " + std::to_string(rank) +
              " had reached it, and may have overwritten its gradients",
          "see the error of that rank, which saves the checkpoint"};
}

Memory zeroed_notes() {
  Memory memory = cuda::allocate_pinned(sizeof(Notes));
  std::memset(memory.data(), 0, sizeof(Notes));
  return memory;
}

}  // namespace

PeerWatch::PeerWatch(std::shared_ptr<Watchpost> post, int rank)
    : memory_(zeroed_notes()),
      post_(std::move(post)),
      rank_(rank),
      watchdog_("peer watch", [this](Watchdog& self) {
        while (self.sleep(kLookEvery)) look();
      }) {}

void PeerWatch::abort() noexcept {
  std::atomic_ref<std::uint32_t>(notes()->abort).store(1, std::memory_order_release);
}

void PeerWatch::look() {
  const Notes seen = read(notes());
  if (post_ && (seen.begun != told_begun_ || seen.done != told_done_)) {
    post_->publish(position_in(operation_of(seen), seen.begun != seen.done));
    told_begun_ = seen.begun;
    told_done_ = seen.done;
  }
  const bool hopeless = post_ && seen.begun != seen.done && post_->hopeless();
  if (failure_.get() || (seen.waited_ns == 0 && seen.overtaken == 0 && !hopeless)) return;
  failure_.set(seen.overtaken == 0 ? report(seen) : overtaken_error(rank_));
  std::this_thread::sleep_for(kLetPeersUpdate);
  abort();
}

Error PeerWatch::report(const Notes& notes) {
  const double waited_s = static_cast<double>(notes.waited_ns) * 1e-9;
  if (post_) return post_->report(operation_of(notes), waited_s);
  return DeadlineExpired({rank_, operation_of(notes), waited_s, {notes.waiting_for}, {}});
}

}  // namespace lockstep::comm
