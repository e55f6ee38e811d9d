// Counts the heap memory and the messages of each rank, also when ranks are threads. Linking meter.cpp
// replaces operator new and interposes pthread_create and MPI_Isend.
#pragma once

#include <atomic>
#include <cstdint>
#include <memory>

#include "comm/transport.h"

namespace lockstep::large_jobs {

struct Meter {
  std::atomic<std::int64_t> heap_bytes{0}, peak_heap_bytes{0}, messages{0}, sent_bytes{0};
  void count_message(std::size_t bytes) {
    ++messages;
    sent_bytes += static_cast<std::int64_t>(bytes);
  }
};

/// The calling thread's meter. A new thread inherits its creator's.
[[nodiscard]] Meter& current_meter();
/// Gives the calling thread a meter of its own.
void start_new_meter();
/// For ranks as threads: a view of `world` whose transports count what they send.
[[nodiscard]] std::unique_ptr<comm::World> metered(comm::World& world);

}  // namespace lockstep::large_jobs
