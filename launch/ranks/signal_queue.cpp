#include "launch/ranks/signal_queue.h"

#include <poll.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include <cerrno>

namespace lockstep::launch {

namespace {

sigset_t set_of_signals(std::span<const int> signals) {
  sigset_t set;
  sigemptyset(&set);
  for (const int number : signals) sigaddset(&set, number);
  return set;
}

}  // namespace

void block_only(std::span<const int> signals) {
  const sigset_t set = set_of_signals(signals);
  ::pthread_sigmask(SIG_SETMASK, &set, nullptr);
}

SignalQueue::SignalQueue(std::vector<int> signals) {
  std::signal(SIGCHLD, SIG_DFL);  // if it is ignored, the kernel discards the exit status
  signals.push_back(SIGCHLD);
  const sigset_t set = set_of_signals(signals);
  ::pthread_sigmask(SIG_BLOCK, &set, nullptr);
  descriptor_ = ::signalfd(-1, &set, SFD_CLOEXEC | SFD_NONBLOCK);
}

SignalQueue::~SignalQueue() { ::close(descriptor_); }

int SignalQueue::next() const {
  signalfd_siginfo received{};
  return ::read(descriptor_, &received, sizeof received) > 0 ? static_cast<int>(received.ssi_signo) : 0;
}

void raise_by_default(int number) {
  const sigset_t set = set_of_signals({&number, 1});
  std::signal(number, SIG_DFL);
  std::raise(number);
  ::pthread_sigmask(SIG_UNBLOCK, &set, nullptr);
  ::pthread_sigmask(SIG_BLOCK, &set, nullptr);
}

void write_fully(int descriptor, std::string_view bytes) {
  while (!bytes.empty()) {
    const ssize_t written = ::write(descriptor, bytes.data(), bytes.size());
    pollfd writable{descriptor, POLLOUT, 0};
    if (written >= 0)
      bytes.remove_prefix(static_cast<std::size_t>(written));
    else if ((errno != EAGAIN && errno != EINTR) || ::poll(&writable, 1, -1) < 0)
      return;
  }
}

}  // namespace lockstep::launch
