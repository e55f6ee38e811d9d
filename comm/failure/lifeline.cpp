#include "comm/failure/lifeline.h"

#include <arpa/inet.h>
#include <ifaddrs.h>
#include <net/if.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <limits>
#include <utility>

#include "core/system/host_clock.h"
#include "core/system/threads.h"

namespace lockstep::comm {

namespace {

/// Ranks call each other right after they gathered their contacts. Nobody listens for longer.
constexpr std::chrono::seconds kMeetWithin{30};
/// Strangers who keep a connection open take no more than these.
constexpr std::size_t kLinks = 32;
constexpr int kMeasureEvery_ms = 200;

void set(int socket, int level, int option, int value) {
  setsockopt(socket, level, option, &value, sizeof value);
}

/// The kernel asks the other side's kernel whether it is there, which costs no process anything.
void keep_alive(int socket, int every_s) {
  set(socket, SOL_SOCKET, SO_KEEPALIVE, 1);
  set(socket, IPPROTO_TCP, TCP_KEEPIDLE, every_s);
  set(socket, IPPROTO_TCP, TCP_KEEPINTVL, every_s);
  set(socket, IPPROTO_TCP, TCP_USER_TIMEOUT, std::numeric_limits<int>::max());  // never stop probing
}

/// IPv4 addresses of this machine's devices that are up, the loopback device left out.
std::array<std::uint32_t, 8> own_addresses() {
  std::array<std::uint32_t, 8> addresses{};
  ifaddrs* first = nullptr;
  if (getifaddrs(&first) != 0) return addresses;
  std::size_t found = 0;
  for (const ifaddrs* each = first; each != nullptr && found < addresses.size(); each = each->ifa_next) {
    if (each->ifa_addr == nullptr || each->ifa_addr->sa_family != AF_INET) continue;
    if ((each->ifa_flags & IFF_UP) == 0 || (each->ifa_flags & IFF_LOOPBACK) != 0) continue;
    addresses[found++] = reinterpret_cast<const sockaddr_in*>(each->ifa_addr)->sin_addr.s_addr;
  }
  freeifaddrs(first);
  return addresses;
}

/// Where `other` may be reached from `own`'s machine. An address that both have (of a bridge for containers)
/// leads nowhere.
std::vector<std::uint32_t> ways(const Contact& own, const Contact& other, bool remote) {
  if (!remote) return {htonl(INADDR_LOOPBACK)};
  std::vector<std::uint32_t> addresses;
  for (const std::uint32_t each : other.addresses) {
    if (each != 0 && std::ranges::find(own.addresses, each) == own.addresses.end()) addresses.push_back(each);
  }
  return addresses;
}

sockaddr_in lifeline_place(std::uint32_t address, std::uint16_t port) {
  sockaddr_in place{};
  place.sin_family = AF_INET;
  place.sin_addr.s_addr = address;
  place.sin_port = port;
  return place;
}

int open_socket() { return socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0); }

}  // namespace

Lifeline::Lifeline(bool loopback) : listener_(open_socket()), wake_(eventfd(0, EFD_CLOEXEC)) {
  contact_.addresses = own_addresses();
  sockaddr_in place = lifeline_place(htonl(loopback ? INADDR_LOOPBACK : INADDR_ANY), 0);
  socklen_t length = sizeof place;
  if (bind(listener_, reinterpret_cast<const sockaddr*>(&place), length) == 0 && listen(listener_, 8) == 0 &&
      getsockname(listener_, reinterpret_cast<sockaddr*>(&place), &length) == 0) {
    contact_.port = place.sin_port;
  }
}

void Lifeline::leave(bool failed) {
  if (wake_ < 0) return;
  const std::uint64_t one = 1;
  if (::write(wake_, &one, sizeof one) > 0 && thread_.joinable()) thread_.join();
  for (Link& link : links_) {
    // The next rank may have taken the call a moment ago; strangers are told nothing.
    if (link.stage == Stage::met || link.to_next)
      tell(link, failed ? Word::loss : Word::goodbye, place_.rank, RankFailure::Kind::failed);
    close(link);
  }
  stop_listening();
  ::close(std::exchange(wake_, -1));
}

void Lifeline::join(const RingPlace& place, std::function<void(const RankFailure&)> lost) {
  place_ = place;
  lost_ = std::move(lost);
  thread_ = std::thread([this] {
    name_this_thread("lifeline");
    serve();
  });
}

void Lifeline::serve() {
  using std::chrono::steady_clock;
  call_next();
  const auto end = steady_clock::now() + kMeetWithin;
  while (true) {
    std::vector<pollfd> sources{{wake_, POLLIN, 0}, {listener_, POLLIN, 0}};  // it passes over those below 0
    for (const Link& each : links_)
      sources.push_back(
          {each.socket, static_cast<short>(each.stage == Stage::calling ? POLLOUT : POLLIN), 0});
    poll(sources.data(), sources.size(), listener_ >= 0 || answered_s_ ? kMeasureEvery_ms : -1);
    if (sources[0].revents != 0) return;
    for (std::size_t i = 0; i < links_.size(); ++i) {
      if (sources[i + 2].revents != 0 && links_[i].socket >= 0) attend(links_[i]);
    }
    if (sources[1].revents != 0 && listener_ >= 0) accept_connection();
    if (steady_clock::now() >= end) stop_listening();
    std::erase_if(links_, [](const Link& each) { return each.socket < 0; });
    measure_silence();
  }
}

void Lifeline::measure_silence() {
  for (const Link& link : links_) {
    if (link.to_next || link.stage != Stage::met || !place_.previous_is_remote) continue;
    tcp_info info{};
    socklen_t length = sizeof info;
    getsockopt(link.socket, IPPROTO_TCP, TCP_INFO, &info, &length);
    answered_s_ = now_s() - 1e-3 * std::min(info.tcpi_last_ack_recv, info.tcpi_last_data_recv);
  }
  silent_s_ = answered_s_ ? now_s() - *answered_s_ : 0;
  if (gave_up_) handle_failure(neighbour({.to_next = false}), RankFailure::Kind::silent, nullptr);
}

/// By all ways at once: the first that leads to it stays.
void Lifeline::call_next() {
  const Contact& other = place_.next;
  if (other.port == 0) return;
  for (const std::uint32_t address : ways(contact_, other, place_.next_is_remote)) {
    const sockaddr_in place = lifeline_place(address, other.port);
    Link link{open_socket(), true, Stage::calling};
    if (connect(link.socket, reinterpret_cast<const sockaddr*>(&place), sizeof place) == 0 ||
        errno == EINPROGRESS) {
      links_.push_back(link);
    } else {
      close(link);
    }
  }
}

void Lifeline::accept_connection() {
  const int socket = accept4(listener_, nullptr, nullptr, SOCK_CLOEXEC | SOCK_NONBLOCK);
  if (socket < 0) return;
  Link guest{socket, false, Stage::greeting};
  links_.size() < kLinks ? links_.push_back(guest) : close(guest);
}

/// Something came of a connection, or it ended.
void Lifeline::attend(Link& link) {
  if (link.stage == Stage::met) return hear(link);
  if (link.stage == Stage::calling) {
    link.stage = Stage::greeting;
    return tell(link, Word::hello, place_.rank);  // where nobody took the call, the next look tells
  }
  const std::optional<Message> greeting = receive(link);
  const bool friendly = greeting && greeting->secret == place_.secret && greeting->word == Word::hello &&
                        greeting->rank == neighbour(link);
  friendly ? meet(link) : close(link);
}

/// Both sides know now that they watch each other. Other ways to the same rank are not needed.
void Lifeline::meet(Link& link) {
  link.stage = Stage::met;
  keep_alive(link.socket, place_.probe_every_s);
  ++neighbours_;
  if (!link.to_next) {
    tell(link, Word::hello, place_.rank);
    return stop_listening();
  }
  for (Link& other : links_) {
    if (other.to_next && other.stage != Stage::met) close(other);
  }
}

/// Who has called but not said who it is will not be heard.
void Lifeline::stop_listening() {
  if (listener_ >= 0) ::close(std::exchange(listener_, -1));
  for (Link& link : links_) {
    if (!link.to_next && link.stage != Stage::met) close(link);
  }
}

/// A neighbour said something, or is gone.
void Lifeline::hear(Link& link) {
  const std::optional<Message> message = receive(link);
  if (errno == EAGAIN || errno == EINTR) return;
  // A process that exits closes its connection in order. A reset may come from a firewall, so it counts as
  // silence.
  const bool broken = errno != 0 && (link.to_next ? place_.next_is_remote : place_.previous_is_remote);
  if (message && message->word == Word::loss) return handle_failure(message->rank, message->kind, &link);
  if (message && message->word == Word::hello) return;
  close(link);
  if (broken) return;
  if (!link.to_next) answered_s_.reset();
  if (!message) handle_failure(neighbour(link), RankFailure::Kind::ended, &link);
}

/// The notice is not sent back to `from`.
void Lifeline::handle_failure(int rank, RankFailure::Kind kind, const Link* from) {
  if (!lost_) return;
  for (const Link& link : links_) {
    if (&link != from && link.stage == Stage::met) tell(link, Word::loss, rank, kind);
  }
  std::exchange(lost_, nullptr)({rank, kind});
}

/// Empty: the connection has ended, and errno says why, or somebody says something else.
std::optional<Lifeline::Message> Lifeline::receive(const Link& link) const {
  Message message;
  errno = 0;
  if (recv(link.socket, &message, sizeof message, 0) != sizeof message) return std::nullopt;
  return message;
}

/// A neighbour that is gone is noticed by hearing from it.
void Lifeline::tell(const Link& link, Word word, int rank, RankFailure::Kind kind) const {
  const Message message{place_.secret, word, rank, kind};
  static_cast<void>(!send(link.socket, &message, sizeof message, MSG_NOSIGNAL));
}

void Lifeline::close(Link& link) {
  if (link.socket < 0) return;
  ::close(std::exchange(link.socket, -1));
  if (link.stage == Stage::met) --neighbours_;
}

}  // namespace lockstep::comm
