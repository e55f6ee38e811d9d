#include "comm/failure/mpi_heartbeat.h"

#include <algorithm>
#include <cstdlib>
#include <random>
#include <utility>

#include <spdlog/fmt/fmt.h>
#include <unistd.h>

#include "comm/failure/mpi_tags.h"
#include "comm/failure/mpi_watch.h"
#include "core/system/host_clock.h"
#include "core/system/host_name.h"
#include "core/text.h"

namespace lockstep::comm {

namespace {

/// The default outlasts transient network faults. Keepalive probes are at least a second apart.
constexpr int kHeartbeatDefault_s = 15, kHeartbeatLeast_s = 3, kHeartbeatMost_s = 86400;
constexpr int kProbesPerTimeout = 5;

/// Negative if the variable is invalid.
int heartbeat_timeout_s() {
  const char* value = std::getenv("LOCKSTEP_HEARTBEAT_TIMEOUT");
  if (value == nullptr || *value == '\0') return kHeartbeatDefault_s;
  const int seconds = parse_number<int>(value).value_or(-1);
  return seconds == 0 || (seconds >= kHeartbeatLeast_s && seconds <= kHeartbeatMost_s) ? seconds : -1;
}

}  // namespace

Heartbeat::Heartbeat(MPI_Comm comm, Topology topology, std::function<void(const RankFailure&)> lost)
    : comm_(comm), topology_(std::move(topology)), timeout_s_(heartbeat_timeout_s()) {
  MPI_Comm_rank(comm_, &rank_);
  MPI_Comm_size(comm_, &ranks_);
  previous_ = (rank_ + ranks_ - 1) % ranks_;
  next_ = (rank_ + 1) % ranks_;
  check_mpi(MPI_Bcast(&timeout_s_, 1, MPI_INT, 0, comm_), "MPI_Bcast");
  if (timeout_s_ < 0)
    throw Error(Fault::config,
                fmt::format("LOCKSTEP_HEARTBEAT_TIMEOUT must be an integer from {} to {}, or 0",
                            kHeartbeatLeast_s, kHeartbeatMost_s),
                "give the timeout in seconds, or 0 to turn the heartbeat off");
  gather_places();
  if (timeout_s_ == 0) return;

  std::random_device random;
  RingPlace place{.rank = rank_,
                  .ranks = ranks_,
                  .next = {},
                  .next_is_remote = topology_.node_of(next_) != topology_.node_of(rank_),
                  .previous_is_remote = topology_.node_of(previous_) != topology_.node_of(rank_),
                  .secret = (static_cast<std::uint64_t>(random()) << 32) + random(),
                  .probe_every_s = std::max(1, timeout_s_ / kProbesPerTimeout)};
  check_mpi(MPI_Bcast(&place.secret, 1, MPI_UINT64_T, 0, comm_), "MPI_Bcast");
  lifeline_.emplace(!place.previous_is_remote);
  // This also connects the neighbours in MPI, which may abort if it first tries that after a host is lost.
  check_mpi(MPI_Sendrecv(&lifeline_->contact(), sizeof(Contact), MPI_BYTE, previous_, kHeartbeatContact,
                         &place.next, sizeof(Contact), MPI_BYTE, next_, kHeartbeatContact, comm_,
                         MPI_STATUS_IGNORE),
            "MPI_Sendrecv");
  lifeline_->join(place, std::move(lost));
}

void Heartbeat::gather_places() {
  const int process = ::getpid();
  processes_.resize(static_cast<std::size_t>(ranks_));
  check_mpi(MPI_Allgather(&process, 1, MPI_INT, processes_.data(), 1, MPI_INT, comm_), "MPI_Allgather");
  hosts_.resize(static_cast<std::size_t>(topology_.nodes()));
  const int node = topology_.node_of(rank_);
  if (topology_.ranks_of(node).front() == rank_)
    this_host().copy(hosts_[static_cast<std::size_t>(node)].data(), sizeof(HostName) - 1);
  check_mpi(MPI_Allreduce(MPI_IN_PLACE, hosts_.data(), static_cast<int>(hosts_.size() * sizeof(HostName)),
                          MPI_BYTE, MPI_BOR, comm_),
            "MPI_Allreduce");
}

void Heartbeat::signal(int to, int tag) const {
  MPI_Request request = MPI_REQUEST_NULL;
  if (MPI_Isend(nullptr, 0, MPI_BYTE, to, tag, comm_, &request) == MPI_SUCCESS) MPI_Request_free(&request);
}

bool Heartbeat::signalled(int from, int tag) const {
  int arrived = 0;
  return MPI_Iprobe(from, tag, comm_, &arrived, MPI_STATUS_IGNORE) == MPI_SUCCESS && arrived != 0 &&
         MPI_Recv(nullptr, 0, MPI_BYTE, from, tag, comm_, MPI_STATUS_IGNORE) == MPI_SUCCESS;
}

void Heartbeat::poll(double waited_s) {
  if (!lifeline_ || topology_.nodes() == 1) return;
  if (signalled(next_, kHeartbeatPing)) signal(next_, kHeartbeatPong);
  if (signalled(previous_, kHeartbeatPong)) suspicion_ = Suspicion::cleared;
  const double silent_s = lifeline_->previous_silent_s();
  if (2 * silent_s < timeout_s_) {
    suspicion_ = Suspicion::none;
  } else if (suspicion_ == Suspicion::none) {
    signal(previous_, kHeartbeatPing);
    suspicion_ = Suspicion::pinged;
    pinged_s_ = now_s();
  } else if (suspicion_ == Suspicion::pinged &&
             std::min({silent_s, waited_s, 2 * (now_s() - pinged_s_)}) > timeout_s_) {
    lifeline_->give_up_on_previous();
  }
}

void Heartbeat::leave(bool failed) {
  if (lifeline_) lifeline_->leave(failed);
}

bool Heartbeat::reports(const RankFailure& loss) const {
  if (loss.kind == RankFailure::Kind::failed) return loss.rank == rank_;
  for (int rank = 0; rank < ranks_; ++rank)
    if (topology_.node_of(rank) != topology_.node_of(loss.rank)) return rank_ == rank;
  return rank_ == (loss.rank == 0 ? 1 : 0);
}

std::string Heartbeat::host_of(int rank) const {
  return hosts_[static_cast<std::size_t>(topology_.node_of(rank))].data();
}

std::string Heartbeat::place_of(int rank) const {
  return fmt::format("{}, process {}", host_of(rank), processes_[static_cast<std::size_t>(rank)]);
}

Error Heartbeat::error(const RankFailure& loss, const Operation& operation) const {
  const Error cause = error(loss);
  return {cause.fault(),
          fmt::format("{}; rank {} was in {} (sequence {})", cause.what(), rank_, operation.name,
                      operation.sequence),
          cause.hint()};
}

Error Heartbeat::error(const RankFailure& loss) const {
  if (loss.kind == RankFailure::Kind::failed)
    return {Fault::communication, fmt::format("rank {} exited with an error", loss.rank),
            "see that rank's error message"};
  if (loss.kind == RankFailure::Kind::ended) {
    return {Fault::communication,
            fmt::format("rank {} was lost: its process {} on {} terminated unexpectedly", loss.rank,
                        processes_[static_cast<std::size_t>(loss.rank)], host_of(loss.rank)),
            "check for an out-of-memory kill (dmesg on that host), a time limit, a crash or a manual kill"};
  }
  std::vector<int> ranks;
  for (int rank = 0; rank < ranks_; ++rank) {
    if (topology_.node_of(rank) == topology_.node_of(loss.rank)) ranks.push_back(rank);
  }
  return {Fault::communication,
          fmt::format("host {} with {} has not responded for {} s", host_of(loss.rank), rank_list(ranks),
                      timeout_s_),
          "the host or its network is down: restart the job without that host"};
}

}  // namespace lockstep::comm
