// Carries the spills of GPUs' messages over TCP, while the keeper's stream waits for them. It calls neither
// CUDA nor Python, so it proceeds whatever the script's threads are waiting for.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

namespace lockstep::comm::copies {

/// One thread at a time may use it.
class Courier {
 public:
  /// Takes over connected, blocking sockets with timeouts: one to each keeper, and one from each source.
  Courier(std::span<const int> keepers, std::vector<int> sources);
  Courier(const Courier&) = delete;
  Courier& operator=(const Courier&) = delete;
  /// Waits until all spills have been sent, or their keepers are gone.
  ~Courier();

  /// Queues a copy of a spill for all keepers, and returns at once.
  void send(std::span<const std::uint8_t> spill);
  /// Blocks until a source's next spill has arrived. Throws Fault::communication.
  void receive(std::size_t source, std::span<std::uint8_t> spill);

 private:
  class Sender;
  std::vector<std::unique_ptr<Sender>> senders_;
  std::vector<int> sources_;
};

}  // namespace lockstep::comm::copies
