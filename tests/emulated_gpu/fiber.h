// A function with its own stack, which runs in turns with its caller on one thread.
#pragma once

#include <ucontext.h>

#include <array>
#include <cstddef>
#include <functional>
#include <memory>
#include <utility>

namespace emulated_gpu {

/// Only the first turn uses ucontext, because that makes a system call for every switch.
class Fiber {
 public:
  /// `body` must never return. Destroying the fiber does not unwind its stack.
  explicit Fiber(std::function<void()> body) : body_(std::move(body)) {}

  /// Runs the body until it calls suspend().
  [[gnu::noinline]] void resume() {
    if (__builtin_setjmp(outside_.data()) != 0) return;
    if (stack_ != nullptr) jump(inside_);
    stack_ = std::make_unique_for_overwrite<std::byte[]>(kStackBytes);
    ucontext_t first{};
    getcontext(&first);
    first.uc_stack = {.ss_sp = stack_.get(), .ss_flags = 0, .ss_size = kStackBytes};
    static thread_local Fiber* starting = nullptr;
    starting = this;
    makecontext(
        &first, +[] { starting->body_(); }, 0);
    setcontext(&first);
  }
  [[gnu::noinline]] void suspend() {
    if (__builtin_setjmp(inside_.data()) == 0) jump(outside_);
  }

 private:
  using Place = std::array<void*, 5>;  // the size that __builtin_setjmp() needs
  static constexpr std::size_t kStackBytes = 128 << 10;

  [[noreturn, gnu::noinline]] static void jump(Place& to) { __builtin_longjmp(to.data(), 1); }

  std::function<void()> body_;
  std::unique_ptr<std::byte[]> stack_;
  Place inside_{}, outside_{};
};

}  // namespace emulated_gpu
