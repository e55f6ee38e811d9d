#include "comm/mailbox.h"

#include <algorithm>
#include <utility>

#include "comm/patience.h"
#include "comm/transport.h"
#include "core/error.h"

namespace lockstep::comm {

void Inbox::put(int port, Mail mail) {
  const std::scoped_lock lock(mutex_);
  ports_.at(static_cast<std::size_t>(port)).push_back(std::move(mail));
  arrived_.notify_all();
}

std::optional<Mail> Inbox::take(int port, std::chrono::microseconds timeout) {
  std::unique_lock lock(mutex_);
  std::deque<Mail>& queue = ports_.at(static_cast<std::size_t>(port));
  if (!arrived_.wait_for(lock, timeout, [&] { return !queue.empty(); })) return std::nullopt;
  Mail mail = std::move(queue.front());
  queue.pop_front();
  return mail;
}

void Mailbox::send(int to, int port, std::vector<std::int64_t> words) {
  if (to == rank_) return inbox().put(port, {rank_, std::move(words)});
  sent_bytes_ += std::ssize(words) * std::int64_t{sizeof(std::int64_t)};
  if (delay_.clock) words.push_back(delay_.clock());
  post(to, port, std::move(words));
}

/// Never spins, because the thread may share its core with computation. Polling prolongs a wait by about 3 %.
std::optional<Mail> Mailbox::receive(int port, const Wait& wait) {
  constexpr double kShortest_us = 100, kLongest_us = 2000, kShareOfWait = 0.03;
  const Deadline deadline(wait.deadline_s);
  while (!wait.cancelled || !wait.cancelled()) {
    const double pause_us =
        progress() ? kShortest_us
                   : std::clamp(1e6 * kShareOfWait * deadline.waited_s(), kShortest_us, kLongest_us);
    if (auto mail = inbox().take(port, std::chrono::microseconds(static_cast<int>(pause_us)))) {
      if (!delay_.hold || mail->from == rank_) return mail;
      const std::int64_t sent_at = mail->words.back();
      mail->words.pop_back();
      delay_.hold(*mail, sent_at);
      return mail;
    }
    check({.name = wait.name}, deadline, wait.peers);
  }
  return std::nullopt;
}

std::unique_ptr<Mailbox> World::mailbox(double /*deadline_s*/) {
  struct Lone final : Mailbox {
    Lone() : Mailbox(0) {}
    Inbox& inbox() override { return own; }
    Inbox own;
  };
  if (size() > 1) throw Error(Fault::internal, description() + " has no mailbox");
  return std::make_unique<Lone>();
}

}  // namespace lockstep::comm
