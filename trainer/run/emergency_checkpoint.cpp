#include "trainer/run/emergency_checkpoint.h"

#include <chrono>
#include <utility>

#include "core/system/log.h"

namespace lockstep::trainer {

namespace {

constexpr std::chrono::milliseconds kLook{50};
/// What the loop is given: short steps are saved by all ranks, which is no more than one save.
constexpr std::chrono::milliseconds kLoopsTurn{150};

}  // namespace

EmergencyCheckpointer::EmergencyCheckpointer(Checkpointer& saver, std::function<std::string()> reason)
    : saver_(saver), reason_(std::move(reason)), thread_([this] { watch(); }) {}

void EmergencyCheckpointer::begin(const Progress& at) {
  const std::lock_guard guard(lock_);
  at_ = at;
  finished(at);
  running_ = true;
}

void EmergencyCheckpointer::end() {
  const std::lock_guard guard(lock_);
  running_ = false;
}

void EmergencyCheckpointer::call_off() {
  {
    const std::lock_guard guard(lock_);
    over_ = true;
  }
  wake_.notify_all();
  thread_.join();
}

void EmergencyCheckpointer::watch() {
  std::unique_lock guard(lock_);
  const auto over = [this] { return over_; };
  while (!over_ && reason_().empty()) wake_.wait_for(guard, kLook, over);
  if (wake_.wait_for(guard, kLoopsTurn, over) || !running_) return;
  at_.done = done_;
  at_.wire_bytes = wire_bytes_;
  const std::string kept = saver_.save_concurrently(at_);
  log::warn("asked to stop by {} during a step; {}", reason_(), kept);
}

}  // namespace lockstep::trainer
