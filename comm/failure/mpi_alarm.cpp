// What the watch notices by itself: a lost rank, and ranks that call different things. And what each rank
// writes down then.
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <chrono>
#include <filesystem>
#include <fstream>

#include "comm/failure/mpi_tags.h"
#include "comm/failure/mpi_watch.h"
#include "comm/flight_records.h"

namespace lockstep::comm {

namespace {

/// A call that lasts so long is compared with the neighbours' once in as many seconds.
constexpr double kCompareAfter_s = 1.0;

double seconds_since(std::int64_t steady_ns) {
  const auto now = std::chrono::steady_clock::now().time_since_epoch();
  return std::chrono::duration<double>(now - std::chrono::nanoseconds(steady_ns)).count();
}

}  // namespace

void MpiWatch::guard(const Topology& topology, bool stack_traces) {
  stack_traces_ = stack_traces;
  if (size_ == 1) return;
  heartbeat_.emplace(comm_, topology, [this](const RankFailure& loss) {
    const std::lock_guard lock(mutex_);
    loss_ = loss;
    lost_ = true;
  });
  watchdog_.emplace("watch", [this, nodes = topology.nodes()](Watchdog& self) { serve(self, nodes); });
}

void MpiWatch::announce_failure() {
  stop(true);
  const std::lock_guard lock(mutex_);
  if (!loss_) loss_ = {rank_, RankFailure::Kind::failed};
  lost_ = true;
}

std::optional<RankFailure> MpiWatch::loss() {
  const std::lock_guard lock(mutex_);
  return loss_;
}

/// Whoever waits for a rank that calls something else would wait for ever: neighbours tell each other. All
/// ranks form a ring, so where two call different things, two neighbours do.
void MpiWatch::look_at_calls() {
  const auto now = std::chrono::steady_clock::now();
  // Sending to a lost rank can make MPI abort this one.
  const bool compare = !lost_ && now - compared_ > std::chrono::duration<double>(kCompareAfter_s);
  if (compare) compared_ = now;
  double longest_s = 0;
  recorder_.each_latest([&](const Call& call) {
    if (call.position.inside == 0) return;
    const double waited_s = seconds_since(call.began_ns);
    longest_s = std::max(longest_s, waited_s);
    if (!compare || waited_s < kCompareAfter_s || call.position.sequence == 0) return;
    const Message message{call.transport, 0, call.position};
    for (const int neighbour : {(rank_ + 1) % size_, (rank_ + size_ - 1) % size_})
      send(&message, sizeof message, neighbour, kCompare);
  });
  heartbeat_->poll(longest_s);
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
