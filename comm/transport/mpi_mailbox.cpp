// A Mailbox over MPI point-to-point messages. The tag is the port.
#include <algorithm>
#include <list>
#include <new>
#include <utility>

#include "comm/mailbox.h"
#include "comm/transport/mpi_job.h"

namespace lockstep::comm {

namespace {

class MpiMailbox final : public Mailbox {
 public:
  MpiMailbox(std::shared_ptr<MpiJob> job, MPI_Comm comm, int rank)
      : Mailbox(rank), job_(std::move(job)), comm_(comm) {}
  MpiMailbox(const MpiMailbox&) = delete;
  MpiMailbox& operator=(const MpiMailbox&) = delete;
  /// After an error, MPI may still complete an abandoned transfer, so its buffer is never freed.
  ~MpiMailbox() override {
    static std::mutex mutex;
    static auto* const kAbandoned = new (std::nothrow) std::list<Transfer>;
    if (!job_->failed)
      outgoing_.remove_if([](Transfer& each) {
        int done = 0;
        return MPI_Test(&each.request, &done, MPI_STATUS_IGNORE) == MPI_SUCCESS && done != 0;
      });
    const std::scoped_lock lock(mutex);
    for (auto* transfers : {&outgoing_, &incoming_})
      if (kAbandoned != nullptr) kAbandoned->splice(kAbandoned->end(), *transfers);
  }

 private:
  struct Transfer {
    Mail mail;
    int port = 0;
    MPI_Request request = MPI_REQUEST_NULL;
  };

  static bool complete(Transfer& transfer) {
    int done = 0;
    check_mpi(MPI_Test(&transfer.request, &done, MPI_STATUS_IGNORE), "MPI_Test");
    return done != 0;
  }

  Inbox& inbox() override { return inbox_; }

  void post(int to, int port, std::vector<std::int64_t>&& words) override {
    if (!std::in_range<int>(words.size()))
      throw Error(Fault::config, "a message exceeds MPI's limit of 16 GiB", "use more parameter servers");
    if (job_->watch.hopeless(0)) return;  // MPI may abort a sender to a lost rank; the next wait reports it
    const std::scoped_lock lock(mutex_);
    Transfer& each = outgoing_.emplace_back(Transfer{{rank(), std::move(words)}});
    check_mpi(MPI_Isend(each.mail.words.data(), static_cast<int>(each.mail.words.size()), MPI_INT64_T, to,
                        port, comm_, &each.request),
              "MPI_Isend");
  }

  bool start_receive() {
    int arrived = 0, count = 0;
    MPI_Status status;
    // In Open MPI, a probe that finds nothing then makes progress, whose result only the next one sees.
    for (int attempt = 0; attempt < 2 && arrived == 0; ++attempt)
      check_mpi(MPI_Iprobe(MPI_ANY_SOURCE, MPI_ANY_TAG, comm_, &arrived, &status), "MPI_Iprobe");
    if (arrived == 0) return false;
    MPI_Get_count(&status, MPI_INT64_T, &count);
    Transfer& each = incoming_.emplace_back(Transfer{
        {status.MPI_SOURCE, std::vector<std::int64_t>(static_cast<std::size_t>(count))}, status.MPI_TAG});
    check_mpi(MPI_Irecv(each.mail.words.data(), count, MPI_INT64_T, each.mail.from, each.port, comm_,
                        &each.request),
              "MPI_Irecv");
    return true;
  }

  bool progress() override {
    const std::scoped_lock lock(mutex_);
    while (start_receive()) {
    }
    for (auto next = incoming_.begin(); next != incoming_.end();) {
      const auto each = next++;
      const auto same_route = [&](const Transfer& other) {
        return other.mail.from == each->mail.from && other.port == each->port;
      };
      if (std::any_of(incoming_.begin(), each, same_route) || !complete(*each)) continue;
      inbox_.put(each->port, std::move(each->mail));
      incoming_.erase(each);
    }
    outgoing_.remove_if(complete);
    return !incoming_.empty() || !outgoing_.empty();
  }

  void check(const Operation& operation, const Deadline& deadline, const std::vector<int>& peers) override {
    if (deadline.expired() || job_->watch.hopeless(0))
      throw report_expired(*job_, 0, {rank(), operation, deadline.waited_s(), peers, {}});
  }

  std::shared_ptr<MpiJob> job_;
  MPI_Comm comm_;
  Inbox inbox_;
  std::mutex mutex_;  ///< guards the transfers
  std::list<Transfer> outgoing_, incoming_;
};

}  // namespace

std::unique_ptr<Mailbox> make_mpi_mailbox(const std::shared_ptr<MpiJob>& job, int rank, double deadline_s) {
  MPI_Comm comm = duplicate_by(*job, job->world, Deadline(deadline_s));
  const std::scoped_lock lock(job->windows_mutex);
  job->retired.push_back(comm);
  return std::make_unique<MpiMailbox>(job, comm, rank);
}

}  // namespace lockstep::comm
