#include "core/system/signals.h"

#include <atomic>
#include <csignal>
#include <cstddef>
#include <cstdint>
#include <ctime>
#include <iterator>

namespace lockstep {

namespace {

struct Handled {
  int number;
  const char* name;
};
constexpr Handled kSignals[] = {
    {SIGTERM, "SIGTERM"}, {SIGINT, "SIGINT"}, {SIGHUP, "SIGHUP"}, {SIGUSR1, "SIGUSR1"}, {SIGUSR2, "SIGUSR2"}};
/// One Ctrl-C may come twice within this: from the terminal and from the launcher.
constexpr std::int64_t kOnePress = 1'000'000'000;

// Signal handlers may only touch lock-free atomics.
std::atomic<int> received_signal{0};
std::atomic<std::int64_t> interrupted_ns{0};  ///< when SIGINT came first
struct sigaction previous[std::size(kSignals)];
sigset_t previous_mask;

extern "C" void on_signal(int number) {
  int none = 0;
  received_signal.compare_exchange_strong(none, number);
  if (number != SIGINT) return;
  timespec time{};
  clock_gettime(CLOCK_MONOTONIC, &time);
  const std::int64_t now = time.tv_sec * 1'000'000'000LL + time.tv_nsec;
  std::int64_t first = 0;
  if (interrupted_ns.compare_exchange_strong(first, now) || now - first < kOnePress) return;
  // A second Ctrl-C: exit at once. The newest complete checkpoint stays valid.
  std::signal(number, SIG_DFL);
  std::raise(number);
}

void mask_stop_signals(int how, sigset_t* before = nullptr) {
  sigset_t set;
  sigemptyset(&set);
  for (const Handled& each : kSignals) sigaddset(&set, each.number);
  pthread_sigmask(how, &set, before);
}

void install(bool first) {
  struct sigaction action = {};
  action.sa_handler = on_signal;
  sigemptyset(&action.sa_mask);
  action.sa_flags = SA_RESTART;
  for (std::size_t i = 0; i < std::size(kSignals); ++i) {
    const int number = kSignals[i].number;
    if (first) sigaction(number, nullptr, &previous[i]);
    const bool ignored = previous[i].sa_handler == SIG_IGN;
    if (number != SIGHUP || !ignored) sigaction(number, &action, nullptr);
  }
}

}  // namespace

SignalWatch::SignalWatch() {
  received_signal = 0;
  interrupted_ns = 0;
  install(true);
  mask_stop_signals(SIG_UNBLOCK, &previous_mask);
}

SignalWatch::~SignalWatch() {
  pthread_sigmask(SIG_SETMASK, &previous_mask, nullptr);
  for (std::size_t i = 0; i < std::size(kSignals); ++i) sigaction(kSignals[i].number, &previous[i], nullptr);
}

void SignalWatch::renew() const { install(false); }

std::string SignalWatch::name() const {
  for (const Handled& each : kSignals)
    if (each.number == received_signal) return each.name;
  return {};
}

void hand_over_signals() {
  struct sigaction action = {};
  if (sigaction(SIGTERM, nullptr, &action) != 0 || action.sa_handler != on_signal) return;
  mask_stop_signals(SIG_BLOCK);
  if (received_signal != 0) std::raise(received_signal);
}

}  // namespace lockstep
