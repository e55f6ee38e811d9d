#include "core/cuda/failure.h"

#include <algorithm>
#include <atomic>
#include <mutex>

namespace lockstep::cuda {
namespace {

/// One lock for all, so that nobody sees a failure that has reached only some of its dependents.
std::mutex failures_mutex;

}  // namespace

void Failure::set(const Error& error) {
  const std::lock_guard lock(failures_mutex);
  spread(std::make_shared<const Error>(error));
}

std::shared_ptr<const Error> Failure::get() const {
  const std::lock_guard lock(failures_mutex);
  return error_;
}

void Failure::propagate_to(const std::shared_ptr<Failure>& dependent) {
  const std::lock_guard lock(failures_mutex);
  if (error_) return dependent->spread(error_);
  if (std::ranges::any_of(dependents_, [&](const auto& each) { return each.lock() == dependent; })) return;
  std::erase_if(dependents_, [](const auto& each) { return each.expired(); });
  dependents_.push_back(dependent);
}

void Failure::attach(std::uint32_t* flag) {
  const std::lock_guard lock(failures_mutex);
  flag_ = flag;
}

void Failure::spread(const std::shared_ptr<const Error>& error) {
  if (error_) return;
  error_ = error;
  if (flag_ != nullptr) std::atomic_ref(*flag_).store(1);
  for (const auto& each : dependents_)
    if (const auto dependent = each.lock()) dependent->spread(error);
}

}  // namespace lockstep::cuda
