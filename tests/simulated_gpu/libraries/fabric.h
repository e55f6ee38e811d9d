// The connections of an NCCL communicator: one local socket between each two of its ranks.
#pragma once

#include <atomic>
#include <cstddef>
#include <span>
#include <string>
#include <vector>

namespace simulated_gpu {

/// Bytes to send to a peer, or a buffer for bytes from it. Sends and receives between two ranks are matched
/// in order.
struct Transfer {
  int peer = 0;
  bool sends = false;
  std::span<std::byte> bytes;
};

class Fabric {
 public:
  /// Collective. Connects the ranks. `name` must be unique on this machine.
  Fabric(const std::string& name, int own_rank, int ranks);
  ~Fabric();
  Fabric(const Fabric&) = delete;
  Fabric& operator=(const Fabric&) = delete;

  /// Runs the transfers concurrently. Returns false if abort() has ended them. After an error, it blocks
  /// until abort() is called [NCCL, "Asynchronous errors and error handling"].
  [[nodiscard]] bool exchange(std::vector<Transfer> transfers);
  /// Collective. Returns the contributions of all ranks in rank order, or nothing after abort().
  [[nodiscard]] std::vector<std::byte> gather(std::span<std::byte> mine);

  /// Any thread may call these.
  void abort();
  [[nodiscard]] bool has_lost_peer() const { return lost_peer_; }

  const int rank, size;

 private:
  void advance(Transfer& transfer);

  std::vector<int> sockets_;  ///< by peer
  std::atomic<bool> aborted_ = false, lost_peer_ = false;
};

}  // namespace simulated_gpu
