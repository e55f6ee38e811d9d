#include "comm/transport/start_guard.h"

#include <algorithm>
#include <chrono>
#include <cstdlib>

#include "core/error.h"
#include "core/system/log.h"
#include "core/system/threads.h"

namespace lockstep::comm {

namespace {

constexpr double kTellAfter_s = 30;  // a thousand ranks start in less
/// One rank tells for all: the launcher ends the others when it has.
constexpr double kLetRankZeroSpeak_s = 4;

}  // namespace

StartGuard::StartGuard(int rank, double limit_s) {
  thread_ = std::thread([this, rank, limit_s] {
    name_this_thread("start");
    watch(rank, limit_s);
  });
}

StartGuard::~StartGuard() {
  {
    const std::lock_guard lock(mutex_);
    started_ = true;
  }
  change_.notify_all();
  thread_.join();
}

bool StartGuard::started_within(double seconds) {
  std::unique_lock lock(mutex_);
  return change_.wait_for(lock, std::chrono::duration<double>(seconds), [this] { return started_; });
}

void StartGuard::watch(int rank, double limit_s) {
  const double tell_s = std::min(kTellAfter_s, limit_s / 2);
  if (started_within(tell_s)) return;
  if (rank == 0) {
    log::warn(
        "MPI has not connected all ranks within {:.0f} s: a node is slow to start, or MPI uses a network "
        "interface that cannot reach the other nodes; run `lockstep doctor` to find the right value for "
        "OMPI_MCA_btl_tcp_if_include (with MPICH: UCX_NET_DEVICES or FI_TCP_IFACE)",
        tell_s);
  }
  if (started_within(limit_s - tell_s + (rank == 0 ? 0 : kLetRankZeroSpeak_s))) return;
  log::error("rank {}: the job did not start within {:.0f} s", rank, limit_s);
  std::_Exit(static_cast<int>(Fault::communication));
}

}  // namespace lockstep::comm
