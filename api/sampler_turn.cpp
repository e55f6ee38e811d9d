// Gives the sampler of python/lockstep/_base/lines.py the first turn after a long call that holds the GIL.
//
// After such a call, Python hands the GIL to any one of the waiting threads, and the main thread may then be
// at a later line when the sampler gets it. A pending call runs before that, and holds the main thread at its
// line.
#include <atomic>
#include <chrono>
#include <thread>

namespace lockstep::api {
namespace {

using TurnClock = std::chrono::steady_clock;

/// Functions of Python's C API, to which the library does not link.
struct GilFunctions {
  int (*add_pending_call)(int (*)(void*), void*);
  void* (*save_thread)();
  void (*restore_thread)(void*);
};

/// A pending call that runs within kLateTurn was not delayed by a long call, because Python's switch interval
/// is 5 ms.
constexpr std::chrono::milliseconds kLateTurn{4}, kLongestTurn{20};
constexpr std::chrono::microseconds kTurnPoll{50};

// These are atomics instead of being guarded by a mutex, because the script may fork at any time.
std::atomic<TurnClock::time_point> sample_due{TurnClock::time_point::max()};
std::atomic<bool> turn_pending{false};

int yield_to_sampler(void* functions) {
  turn_pending = false;
  const TurnClock::time_point due = sample_due, now = TurnClock::now();
  if (due > now - kLateTurn) return 0;
  const auto& python = *static_cast<const GilFunctions*>(functions);
  void* const thread = python.save_thread();
  while (sample_due.load() == due && TurnClock::now() < now + kLongestTurn)
    std::this_thread::sleep_for(kTurnPoll);
  python.restore_thread(thread);
  return 0;
}

}  // namespace
}  // namespace lockstep::api

/// Ends the sampler's turn, sleeps for `seconds`, and requests the next turn. Only one thread calls it,
/// without the GIL. `functions` points to a GilFunctions that is never freed.
extern "C" void lockstep_private_await_sample(double seconds, void* functions) {
  using namespace lockstep::api;
  sample_due = TurnClock::time_point::max();
  std::this_thread::sleep_for(std::chrono::duration<double>(seconds));
  sample_due = TurnClock::now();
  if (turn_pending.exchange(true)) return;
  if (static_cast<GilFunctions*>(functions)->add_pending_call(yield_to_sampler, functions) != 0)
    turn_pending = false;
}
