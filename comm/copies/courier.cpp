#include "comm/copies/courier.h"

#include <sys/socket.h>
#include <unistd.h>

#include <cerrno>
#include <condition_variable>
#include <deque>
#include <mutex>
#include <string>
#include <system_error>
#include <thread>
#include <utility>

#include "core/error.h"

namespace lockstep::comm::copies {

/// Each keeper has a thread, so that one that is not reading yet delays no other.
class Courier::Sender {
 public:
  using Spill = std::shared_ptr<const std::vector<std::uint8_t>>;

  explicit Sender(int socket)
      : socket_(socket), thread_([this](const std::stop_token& stop) { serve(stop); }) {}

  void add(Spill spill) {
    const std::scoped_lock lock(mutex_);
    spills_.push_back(std::move(spill));
    added_.notify_one();
  }

 private:
  void serve(const std::stop_token& stop) {
    std::unique_lock lock(mutex_);
    while (added_.wait(lock, stop, [&] { return !spills_.empty(); })) {
      const Spill spill = std::move(spills_.front());
      spills_.pop_front();
      lock.unlock();
      write(*spill);
      lock.lock();
    }
    ::close(socket_);
  }

  /// After an error, it ends the connection. The keeper then reports that.
  void write(std::span<const std::uint8_t> rest) const {
    while (!rest.empty()) {
      const ssize_t sent = ::send(socket_, rest.data(), rest.size(), MSG_NOSIGNAL);
      if (sent < 0 && errno == EINTR) continue;
      if (sent < 0) return static_cast<void>(::shutdown(socket_, SHUT_WR));
      rest = rest.subspan(static_cast<std::size_t>(sent));
    }
  }

  int socket_;
  std::mutex mutex_;
  std::condition_variable_any added_;
  std::deque<Spill> spills_;
  std::jthread thread_;
};

Courier::Courier(std::span<const int> keepers, std::vector<int> sources) : sources_(std::move(sources)) {
  for (const int each : keepers) senders_.push_back(std::make_unique<Sender>(each));
}

Courier::~Courier() {
  for (const int each : sources_) ::close(each);
}

void Courier::send(std::span<const std::uint8_t> spill) {
  const auto copy = std::make_shared<const std::vector<std::uint8_t>>(spill.begin(), spill.end());
  for (const auto& each : senders_) each->add(copy);
}

void Courier::receive(std::size_t source, std::span<std::uint8_t> spill) {
  while (!spill.empty()) {
    const ssize_t received = ::recv(sources_.at(source), spill.data(), spill.size(), 0);
    if (received < 0 && errno == EINTR) continue;
    if (received <= 0) {
      const std::string reason =
          received == 0 ? "its sender has closed the connection" : std::generic_category().message(errno);
      throw Error(Fault::communication, "the rest of a gather has not arrived: " + reason);
    }
    spill = spill.subspan(static_cast<std::size_t>(received));
  }
}

}  // namespace lockstep::comm::copies
