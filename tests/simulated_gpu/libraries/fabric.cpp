// The sockets are in Linux's abstract namespace, so they leave no files behind.
#include "fabric.h"

#include <poll.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <set>
#include <thread>

#include "tests/simulated_gpu/runtime/hardware.h"

namespace simulated_gpu {
namespace {

constexpr int kPollMs = 20;  // how soon an abort is noticed

/// Calls bind() or connect() with the address of a rank.
template <class Call>
bool with_address(const Call& call, int socket, const std::string& name, int rank) {
  sockaddr_un address{AF_UNIX, {}};
  // Abstract addresses, which begin with a zero, do not reach other network namespaces.
  const char* const directory = std::getenv("SIMULATED_GPU_SOCKETS");
  std::snprintf(address.sun_path + (directory != nullptr ? 0 : 1), sizeof address.sun_path - 1,
                "%s/simulated-nccl-%zx-%d", directory != nullptr ? directory : "",
                std::hash<std::string>()(name), rank);
  return call(socket, reinterpret_cast<const sockaddr*>(&address), sizeof address) == 0;
}

int new_socket() { return socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0); }

/// Performs the transfers from this rank to itself as plain copies.
void copy_own(std::vector<Transfer>& transfers, int rank) {
  const auto own = [&](bool sends) {
    return std::ranges::find_if(transfers, [&](const Transfer& each) {
      return each.peer == rank && each.sends == sends && !each.bytes.empty();
    });
  };
  for (auto from = own(true); from != transfers.end(); from = own(true)) {
    const auto to = own(false);
    if (to == transfers.end() || to->bytes.size() != from->bytes.size())
      unsupported("an unmatched ncclSend()");
    std::memmove(to->bytes.data(), from->bytes.data(), from->bytes.size());
    from->bytes = to->bytes = {};
  }
}

}  // namespace

Fabric::Fabric(const std::string& name, int own_rank, int ranks)
    : rank(own_rank), size(ranks), sockets_(static_cast<std::size_t>(ranks), -1) {
  const int listener = new_socket();
  if (!with_address(bind, listener, name, rank) || listen(listener, size) != 0)
    unsupported("this ncclUniqueId");
  for (int peer = 0; peer < rank; ++peer) {
    const int own = sockets_[static_cast<std::size_t>(peer)] = new_socket();
    while (!with_address(connect, own, name, peer)) std::this_thread::sleep_for(std::chrono::milliseconds(5));
    send(own, &rank, sizeof rank, MSG_NOSIGNAL);
  }
  for (int accepted = rank + 1; accepted < size; ++accepted) {
    int peer = 0;
    const int own = static_cast<int>(TEMP_FAILURE_RETRY(accept4(listener, nullptr, nullptr, SOCK_CLOEXEC)));
    TEMP_FAILURE_RETRY(recv(own, &peer, sizeof peer, MSG_WAITALL));
    sockets_.at(static_cast<std::size_t>(peer)) = own;
  }
  close(listener);
}

Fabric::~Fabric() {
  for (const int each : sockets_)
    if (each >= 0) close(each);
}

void Fabric::abort() {
  aborted_ = true;
  for (const int each : sockets_) shutdown(each, SHUT_RDWR);
}

void Fabric::advance(Transfer& transfer) {
  const int own = sockets_.at(static_cast<std::size_t>(transfer.peer));
  const ssize_t moved =
      transfer.sends ? send(own, transfer.bytes.data(), transfer.bytes.size(), MSG_DONTWAIT | MSG_NOSIGNAL)
                     : recv(own, transfer.bytes.data(), transfer.bytes.size(), MSG_DONTWAIT);
  if (moved > 0) transfer.bytes = transfer.bytes.subspan(static_cast<std::size_t>(moved));
  if (moved < 0 && errno == EFAULT) unsupported("an NCCL buffer that is not allocated");
  if (moved == 0 || (moved < 0 && errno != EAGAIN && errno != EINTR)) lost_peer_ = !aborted_;
}

bool Fabric::exchange(std::vector<Transfer> transfers) {
  copy_own(transfers, rank);
  while (!aborted_) {
    std::erase_if(transfers, [](const Transfer& each) { return each.bytes.empty(); });
    const bool failed = lost_peer_ || hardware.nccl_async != 0 || hardware.link_mb_s < 0;
    if (transfers.empty() && !failed) return true;
    std::set<std::pair<int, bool>> busy;
    std::vector<pollfd> awaited;
    bool finished_one = false;
    for (Transfer& each : transfers) {
      if (failed || !busy.emplace(each.peer, each.sends).second) continue;
      advance(each);
      finished_one |= each.bytes.empty();
      const auto events = static_cast<short>(each.sends ? POLLOUT : POLLIN);
      awaited.push_back({sockets_[static_cast<std::size_t>(each.peer)], events, 0});
    }
    if (!finished_one) poll(awaited.data(), awaited.size(), kPollMs);
  }
  return false;
}

std::vector<std::byte> Fabric::gather(std::span<std::byte> mine) {
  std::vector<std::byte> all(mine.size() * static_cast<std::size_t>(size));
  std::vector<Transfer> transfers;
  for (int peer = 0; peer < size; ++peer) {
    transfers.push_back({peer, true, mine});
    transfers.push_back({peer, false, {&all[static_cast<std::size_t>(peer) * mine.size()], mine.size()}});
  }
  if (!exchange(std::move(transfers))) all.clear();
  return all;
}

}  // namespace simulated_gpu
