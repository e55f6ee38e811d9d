// MPI point-to-point. Each transport has a communicator of its own, so messages of two transports never meet
// and two streams may use them at once (MPI_THREAD_MULTIPLE). MPI makes progress only while somebody calls
// it: the stream's worker polls, politely.
#include "comm/transport/mpi_job.h"

#include <algorithm>
#include <array>
#include <optional>
#include <utility>

#include "comm/patience.h"
#include "comm/transport/mpi_requests.h"

namespace lockstep::comm {

namespace {

class MpiTransport final : public HostTransport {
 public:
  MpiTransport(std::shared_ptr<MpiJob> job, MPI_Comm comm, int id, int rank, double deadline_s,
               std::int64_t piece_bytes)
      : HostTransport(rank, job->topology, job->crowded, deadline_s),
        job_(std::move(job)),
        comm_(comm),
        id_(id),
        piece_bytes_(piece_bytes) {}
  ~MpiTransport() override {
    if (job_->isolated) {  // after an error of this rank, peers may still send to it
      const std::lock_guard lock(job_->windows_mutex);
      job_->retired.push_back(comm_);
    } else if (!job_->failed) {
      MPI_Comm_free(&comm_);
    }
  }

  [[nodiscard]] std::unique_ptr<Transport> duplicate() override {
    return make_mpi_transport(job_, comm_, deadline_s(), piece_bytes_);
  }

  [[nodiscard]] bool has_unknown_link() const override { return topology().nodes() > 1; }

  /// Host memory only, whatever MPI takes: Open MPI's MPI_Iallreduce adds on the CPU.
  bool library_sum(FlatSpan data, const Operation& operation, Stream& stream) override {
    const std::optional<MPI_Datatype> type = mpi_datatype(data.dtype);
    if (!type || data.device.kind != DeviceKind::cpu) return false;
    stream.host([this, data, operation, type = *type] {
      publish(position_in(operation, true, data.dtype));
      sum_pieces(data, type, operation);
      publish(position_in(operation, false, data.dtype));
    });
    return true;
  }

 private:
  void move(std::span<const Send> sends, std::span<const Recv> receives,
            const Operation& operation) override {
    const Deadline deadline(deadline_s());
    // MPI may abort a sender to a lost rank.
    if (job_->watch.hopeless(id_) && job_->watch.loss()) expire(operation, deadline, {});
    Requests requests(comm_, signature_of(position_in(operation, true, type_of(sends, receives))),
                      piece_bytes_);
    for (const Recv& each : receives) requests.receive(each);
    for (const Send& each : sends) requests.send(each);
    wait(requests, operation, deadline);
  }

  void wait(Requests& requests, const Operation& operation, const Deadline& deadline) {
    Patience patience(crowded());
    for (int before = -1;;) {
      const int outstanding = requests.test(operation);
      if (outstanding == 0) return;
      if (deadline.expired() || job_->watch.hopeless(id_))
        expire(operation, deadline, requests.outstanding_peers());
      if (outstanding != before) patience.renew();
      before = outstanding;
      patience.pause();
    }
  }

  /// MPI would sum arrays of different types without a word, and write past the end of the shorter one, so
  /// ranks compare their calls. Programs that differ do so in their first ones, which wait for that; later
  /// ones are summed meanwhile, for waiting takes up to half as long as a sum.
  void sum_pieces(FlatSpan data, MPI_Datatype type, const Operation& operation) {
    constexpr std::int64_t kFirstCalls = 100;
    const bool waits = operation.sequence <= kFirstCalls;
    if (data.count == 0) return;
    const Deadline deadline(deadline_s());
    const int call = signature_of(position_in(operation, true, data.dtype));
    calls_ = {call, -call};
    MPI_Request comparison = MPI_REQUEST_NULL;
    check_mpi(MPI_Iallreduce(MPI_IN_PLACE, calls_.data(), 2, MPI_INT, MPI_MAX, comm_, &comparison),
              "MPI_Iallreduce");
    const auto agree = [&] {
      finish(comparison, operation, deadline);
      if (calls_ != std::array{call, -call}) expire(operation, deadline, {});
    };
    if (waits) agree();
    const std::int64_t piece = piece_bytes_ / static_cast<std::int64_t>(size_of(data.dtype));
    for (std::int64_t first = 0; first < data.count; first += piece) {
      const auto count = static_cast<int>(std::min(piece, data.count - first));
      MPI_Request request = MPI_REQUEST_NULL;
      check_mpi(MPI_Iallreduce(MPI_IN_PLACE, data.at(first), count, type, MPI_SUM, comm_, &request),
                "MPI_Iallreduce");
      if (!waits && first == 0) agree();
      finish(request, operation, deadline);
    }
  }

  void finish(MPI_Request& request, const Operation& operation, const Deadline& deadline) {
    if (!complete_by(request, deadline, crowded(), [this] { return job_->watch.hopeless(id_); }))
      expire(operation, deadline, {});
  }

  [[noreturn]] void expire(const Operation& operation, const Deadline& deadline,
                           std::vector<int> waiting_for) {
    throw report_expired(*job_, id_, {rank(), operation, deadline.waited_s(), std::move(waiting_for), {}});
  }

  [[nodiscard]] bool takes(DeviceKind kind) const noexcept override {
    return kind == DeviceKind::cpu || job_->cuda_aware;
  }
  [[nodiscard]] bool shares() const noexcept override { return topology().nodes() == 1; }

  /// The window's own calls cannot be interrupted, so a barrier first finds the ranks that are missing.
  std::vector<std::byte*> share(std::size_t bytes) override {
    const Deadline deadline(deadline_s());
    MPI_Request request = MPI_REQUEST_NULL;
    check_mpi(MPI_Ibarrier(comm_, &request), "MPI_Ibarrier");
    if (!complete_by(request, deadline, false, [this] { return job_->watch.hopeless(id_); }))
      expire({.name = "sharing memory"}, deadline, {});
    const auto limit = limit_blocking_calls("sharing memory", deadline_s());
    return share_window(*job_, comm_, bytes);
  }

  void stop_if_hopeless(const Operation& operation, const Deadline& deadline,
                        const SharedExchange::Missing& missing) override {
    if (deadline.expired() || job_->watch.hopeless(id_)) expire(operation, deadline, missing());
  }

  [[nodiscard]] Error other_call(const Operation& operation, int peer) override {
    return report_expired(*job_, id_, {.rank = rank(), .operation = operation, .waiting_for = {peer}});
  }

  void publish(const Position& position) override { job_->watch.publish(id_, position); }

  std::shared_ptr<MpiJob> job_;
  MPI_Comm comm_;
  int id_;
  std::int64_t piece_bytes_;
  /// The highest signature of the ranks' calls, and the lowest with a minus, see sum_pieces().
  std::array<int, 2> calls_{};
};

}  // namespace

MPI_Comm duplicate_by(MpiJob& job, MPI_Comm comm, const Deadline& deadline) {
  const auto require = [&](MPI_Request& request) {
    if (!complete_by(request, deadline, false, [&] { return job.watch.hopeless(0); }))
      throw not_all_came(job, deadline);
  };
  MPI_Comm own = MPI_COMM_NULL;
  MPI_Request request = MPI_REQUEST_NULL;
  if (job.isolated) {  // in Open MPI, an abandoned MPI_Comm_idup blocks the creation of other communicators
    check_mpi(MPI_Ibarrier(comm, &request), "MPI_Ibarrier");
    require(request);
  }
  check_mpi(MPI_Comm_idup(comm, &own, &request), "MPI_Comm_idup");
  require(request);
  MPI_Comm_set_errhandler(own, MPI_ERRORS_RETURN);
  return own;
}

std::unique_ptr<Transport> make_mpi_transport(std::shared_ptr<MpiJob> job, MPI_Comm comm, double deadline_s,
                                              std::int64_t piece_bytes) {
  const Deadline deadline(deadline_s);
  MPI_Comm own = duplicate_by(*job, comm, deadline);
  int rank = 0;
  MPI_Comm_rank(own, &rank);
  const int id = number_transport(*job, own, deadline);
  return std::make_unique<MpiTransport>(std::move(job), own, id, rank, deadline_s, piece_bytes);
}

}  // namespace lockstep::comm
