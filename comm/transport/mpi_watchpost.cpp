// The report of a wait that expired, also for transports that move bytes by other means (NCCL) but whose
// ranks are MPI's.
#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <chrono>
#include <thread>
#include <utility>

#include "comm/flight_records.h"
#include "comm/transport/mpi_job.h"

namespace lockstep::comm {

namespace {

/// How long a rank whose wait expired too leaves the report, and ending the job, to the rank that expired
/// first.
constexpr std::chrono::milliseconds kLeaveReport{5000};

Error with_records(const Error& error) {
  const std::string directory = flight_records_directory();
  if (directory.empty()) return error;
  return {error.fault(), error.what(),
          error.hint() + "; recent collectives and stack traces: " + directory + "/rank-*.jsonl"};
}

/// Returns `error`, late when another rank is to tell it.
Error leave_or_tell(MpiJob& job, bool told_elsewhere, Error error) {
  if (told_elsewhere && !job.isolated) std::this_thread::sleep_for(kLeaveReport);
  job.speaks = true;
  return error;
}

/// The peers that write flight records: the suspects that can answer, and then others for comparison.
std::vector<int> recording_peers(const Expired& expired, const std::vector<int>& suspects) {
  std::vector<int> peers;
  const auto add = [&](int rank) {
    if (peers.size() < kDescribedRanks && rank != expired.rank &&
        expired.positions[static_cast<std::size_t>(rank)] && std::ranges::count(peers, rank) == 0)
      peers.push_back(rank);
  };
  std::ranges::for_each(suspects, add);
  for (int rank = 0; rank < static_cast<int>(expired.positions.size()); ++rank) add(rank);
  return peers;
}

/// On the reporter, once `expired` has the positions.
Error make_verdict(MpiWatch& watch, int transport, Expired& expired) {
  const std::vector<int> suspects = missing_ranks(expired);
  expired.doing = watch.request_records(transport, recording_peers(expired, suspects));
  for (std::size_t i = 0; i < std::min(suspects.size(), kDescribedRanks) && expired.positions.size() > 1; ++i)
    expired.places[suspects[i]] = watch.heartbeat().place_of(suspects[i]);
  watch.record();
  return with_records(failure_of(expired));
}

class MpiWatchpost final : public Watchpost {
 public:
  MpiWatchpost(std::shared_ptr<MpiJob> job, int id, int rank) : job_(std::move(job)), id_(id), rank_(rank) {}

  void publish(const Position& position) override { job_->watch.publish(id_, position); }

  [[nodiscard]] Error report(const Operation& operation, double waited_s) override {
    return report_expired(*job_, id_, {rank_, operation, waited_s, {}, {}});
  }

  [[nodiscard]] bool hopeless() const noexcept override { return job_->watch.hopeless(id_); }

 private:
  std::shared_ptr<MpiJob> job_;
  int id_;
  int rank_;
};

}  // namespace

Error report_expired(MpiJob& job, int transport, Expired expired) {
  job.failed = true;
  MpiWatch::Answers answers;
  if (!job.watch.loss()) answers = job.watch.ask(transport, expired.operation.sequence);
  if (answers.verdict) return leave_or_tell(job, true, *answers.verdict);
  const std::optional<RankFailure> loss = job.watch.loss();
  if (loss) {
    const Heartbeat& heartbeat = job.watch.heartbeat();
    return leave_or_tell(job, !heartbeat.reports(*loss), heartbeat.error(*loss, expired.operation));
  }
  if (!answers.positions) {
    return leave_or_tell(
        job, false,
        {Fault::communication,
         fmt::format("{} (sequence {}) waited {:.1f} s on rank {}, and the diagnosis did not finish",
                     expired.operation.name, expired.operation.sequence, expired.waited_s, expired.rank),
         "check the job's output for another rank's report, and the network between its hosts"});
  }
  expired.positions = std::move(*answers.positions);
  const Error verdict = make_verdict(job.watch, transport, expired);
  job.watch.announce(verdict);
  return leave_or_tell(job, false, verdict);
}

Error not_all_came(MpiJob& job, const Deadline& deadline) {
  if (job.watch.loss()) return report_expired(job, 0, {.operation = {.name = "making a transport"}});
  job.failed = true;
  return {Fault::communication,
          fmt::format("not all ranks joined the transport setup within {:.1f} s", deadline.waited_s()),
          "look for a rank that failed or is slow to start"};
}

int number_transport(MpiJob& job, MPI_Comm comm, const Deadline& deadline) {
  int id = ++job.transports;  // all ranks use rank 0's number
  MPI_Request request = MPI_REQUEST_NULL;
  check_mpi(MPI_Ibcast(&id, 1, MPI_INT, 0, comm, &request), "MPI_Ibcast");
  if (complete_by(request, deadline, false, [&] { return job.watch.hopeless(0); })) return id;
  throw not_all_came(job, deadline);
}

std::shared_ptr<Watchpost> make_mpi_watchpost(std::shared_ptr<MpiJob> job, MPI_Comm comm, double deadline_s) {
  const int id = number_transport(*job, comm, Deadline(deadline_s));
  int rank = 0;
  MPI_Comm_rank(comm, &rank);
  return std::make_shared<MpiWatchpost>(std::move(job), id, rank);
}

}  // namespace lockstep::comm
