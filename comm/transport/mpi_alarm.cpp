// What the watch notices by itself: a lost rank, and ranks that call different things. And what each rank
// writes down then.
#include <spdlog/fmt/fmt.h>

#include <chrono>
#include <filesystem>
#include <fstream>
#include <random>

#include "comm/flight_records.h"
#include "comm/transport/mpi_job.h"
#include "comm/transport/mpi_tags.h"
#include "core/system/threads.h"

namespace lockstep::comm {

namespace {

/// A call that lasts so long is compared with the neighbours' once in as many seconds.
constexpr double kCompareAfter_s = 1.0;

double seconds_since(std::int64_t steady_ns) {
  const auto now = std::chrono::steady_clock::now().time_since_epoch();
  return std::chrono::duration<double>(now - std::chrono::nanoseconds(steady_ns)).count();
}

std::string contact_text(const Contact& contact) {
  return fmt::format("{}, process {}", contact.host.data(), contact.process);
}

}  // namespace

void MpiWatch::guard(const Topology& topology, bool stack_traces) {
  stack_traces_ = stack_traces;
  if (size_ == 1) return;
  lifeline_.emplace(topology.nodes() == 1);
  Contact own = lifeline_->contact();
  own.node = topology.node_of(rank_);
  contacts_.resize(static_cast<std::size_t>(size_));
  check_mpi(MPI_Allgather(&own, sizeof own, MPI_BYTE, contacts_.data(), sizeof own, MPI_BYTE, comm_),
            "MPI_Allgather");
  std::random_device random;
  std::uint64_t secret = (static_cast<std::uint64_t>(random()) << 32) + random();
  check_mpi(MPI_Bcast(&secret, 1, MPI_UINT64_T, 0, comm_), "MPI_Bcast");
  lifeline_->join(rank_, contacts_, secret, [this](const RankFailure& loss) {
    const std::lock_guard lock(mutex_);
    loss_ = loss;
    lost_ = loss.kind != RankFailure::Kind::silent;
  });
  thread_ = std::thread([this] {
    name_this_thread("watch");
    serve();
  });
}

std::vector<std::string> MpiWatch::places() const {
  std::vector<std::string> texts;
  for (const Contact& each : contacts_) texts.push_back(contact_text(each));
  return texts;
}

std::optional<RankFailure> MpiWatch::loss() {
  const std::lock_guard lock(mutex_);
  return lost_ ? loss_ : std::nullopt;
}

Error MpiWatch::loss_error(const RankFailure& loss, const Operation& operation) const {
  const Contact& lost = contacts_[static_cast<std::size_t>(loss.rank)];
  const std::string then =
      fmt::format("; rank {} was in {} (sequence {})", rank_, operation.name, operation.sequence);
  if (loss.kind == RankFailure::Kind::failed)
    return {Fault::communication, fmt::format("rank {} exited with an error{}", loss.rank, then),
            "see that rank's error message"};
  if (loss.kind == RankFailure::Kind::ended) {
    return {Fault::communication,
            fmt::format("rank {} was lost: its process {} on {} terminated unexpectedly{}", loss.rank,
                        lost.process, lost.host.data(), then),
            "check for an out-of-memory kill (dmesg on that host), a time limit, a crash or a manual kill"};
  }
  std::vector<int> ranks;
  for (int rank = 0; rank < size_; ++rank) {
    if (contacts_[static_cast<std::size_t>(rank)].node == lost.node) ranks.push_back(rank);
  }
  return {Fault::communication,
          fmt::format("host {} with {} has not responded for {} s{}", lost.host.data(), rank_list(ranks),
                      Lifeline::kHostTimeout_s, then),
          "the host or its network is down: restart the job without that host"};
}

/// Whoever waits for a rank that calls something else would wait for ever: neighbours tell each other. All
/// ranks form a ring, so where two call different things, two neighbours do. And a host that is silent may
/// still be reached by other ways: it is lost when calls hang as well.
void MpiWatch::look_at_calls() {
  const auto now = std::chrono::steady_clock::now();
  const bool compare = now - compared_ > std::chrono::duration<double>(kCompareAfter_s);
  if (compare) compared_ = now;
  recorder_.each_latest([&](const Call& call) {
    if (call.position.inside == 0) return;
    const double waited_s = seconds_since(call.began_ns);
    if (loss_ && waited_s > Lifeline::kHostTimeout_s) lost_ = true;
    if (!compare || waited_s < kCompareAfter_s || call.position.sequence == 0) return;
    const Message message{call.transport, 0, call.position};
    for (const int neighbour : {(rank_ + 1) % size_, (rank_ + size_ - 1) % size_})
      send(&message, sizeof message, neighbour, kCompare);
  });
}

void MpiWatch::hear_comparisons() {
  Message message;
  for (int from = take(kCompare, message); from >= 0; from = take(kCompare, message)) {
    const Call* mine = recorder_.find(message.transport, message.position.sequence);
    if (mine == nullptr || same_call(mine->position, message.position)) continue;
    send(&message, sizeof message, from, kDiffers);
  }
  while (take(kDiffers, message) >= 0) differing_ = message.transport;
}

void MpiWatch::answer_curious() {
  const std::string& doing = record();
  const std::lock_guard lock(mutex_);
  for (const Question& each : curious_)
    send(doing.data(), doing.size(), each.from, doing_tag(each.transport));
  curious_.clear();
}

const std::string& MpiWatch::record() {
  const std::lock_guard recording(recording_);
  if (doing_) return *doing_;
  const std::vector<ThreadStack> stacks = stack_traces_ ? stacks_of_threads() : std::vector<ThreadStack>();
  doing_ = busy_text(stacks);
  std::vector<Call> calls;
  {
    const std::lock_guard lock(mutex_);
    calls = recorder_.calls();
  }
  const std::string directory = flight_records_directory();
  if (directory.empty()) return *doing_;
  std::error_code exists;
  std::filesystem::create_directories(directory, exists);
  std::ofstream(fmt::format("{}/rank-{}.jsonl", directory, rank_)) << record_text(rank_, calls, stacks);
  return *doing_;
}

}  // namespace lockstep::comm
