#include "comm/traffic_log.h"

#include <cstdlib>
#include <fstream>
#include <string>
#include <utility>

#include "core/device/simulated_time.h"

namespace lockstep::comm {

ProcessTraffic& process_traffic() noexcept {
  static ProcessTraffic traffic;
  return traffic;
}

void log_step_traffic(int rank, std::int64_t bytes) {
  static const char* const path = std::getenv("LOCKSTEP_TRAFFIC");
  if (path == nullptr) return;
  static std::ofstream file(path + std::to_string(rank));
  static std::int64_t logged_ns = 0;
  const std::int64_t now_ns = process_traffic().link_ns;
  file << bytes << ' ' << now_ns - std::exchange(logged_ns, now_ns) << '\n' << std::flush;
}

void log_simulated_step(int rank) {
  static const char* const path = std::getenv("LOCKSTEP_TRAFFIC");
  const std::int64_t computed_ns = process_traffic().computed_ns;
  if (path == nullptr || computed_ns == 0) return;
  static std::ofstream file(path + ("time-" + std::to_string(rank)));
  static std::int64_t logged_ns = 0, logged_computed_ns = 0;
  const std::int64_t now_ns = simulated_ns();
  file << now_ns - std::exchange(logged_ns, now_ns) << ' '
       << computed_ns - std::exchange(logged_computed_ns, computed_ns) << '\n'
       << std::flush;
}

void log_traffic_cycle(std::int64_t steps) {
  static std::atomic<std::int64_t> logged{0};
  const char* const path = std::getenv("LOCKSTEP_TRAFFIC");
  if (path != nullptr && logged.exchange(steps) != steps) std::ofstream(path + std::string("cycle")) << steps;
}

}  // namespace lockstep::comm
