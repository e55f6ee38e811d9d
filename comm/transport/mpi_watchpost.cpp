// The report of a wait that expired, also for transports that move bytes by other means (NCCL) but whose
// ranks are MPI's.
#include <spdlog/fmt/fmt.h>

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
  return {
      error.fault(), error.what(),
      error.hint() + "; recent collectives and stack traces of each rank: " + directory + "/rank-*.jsonl"};
}

/// Returns `error`, late when another rank is to tell it.
Error leave_or_tell(MpiJob& job, bool told_elsewhere, Error error) {
  if (told_elsewhere && !job.isolated) std::this_thread::sleep_for(kLeaveReport);
  job.speaks = true;
  return error;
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
  const std::optional<RankFailure> loss = job.watch.loss();
  if (loss) {
    const Heartbeat& heartbeat = job.watch.heartbeat();
    const bool mine = loss->kind != RankFailure::Kind::failed && heartbeat.reports(*loss);
    return leave_or_tell(job, !mine, heartbeat.error(*loss, expired.operation));
  }
  MpiWatch::Answers answers = job.watch.ask(transport, expired.operation.sequence);
  expired.positions = std::move(answers.positions);
  expired.doing = std::move(answers.doing);
  expired.places = job.watch.places();
  const Error error = failure_of(expired);
  job.watch.record();
  return leave_or_tell(job, answers.told_elsewhere, with_records(error));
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
