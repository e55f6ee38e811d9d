// How the ranks of an isolated world agree on its result. They use a separate communicator, on which no
// collective was abandoned.
#include <array>
#include <memory>

#include "comm/transport/mpi_job.h"

namespace lockstep::comm {

namespace {

/// Most errors occur on all ranks, so a failed rank waits this long before it interrupts the others.
constexpr double kInterruptAfter_s = 1;
/// Longer than ranks take to report a timeout.
constexpr double kReportWithin_s = 10;

/// Ordered by how likely an error is the cause of the others.
enum class Blame { own_error, timeout, interrupted, none };

struct Verdict {
  std::array<int, 2> blamed{};  ///< a Blame and a rank, for MPI_MINLOC
  struct {                      // combined by bitwise or
    int abandoned = 0, fault = 0;
    std::array<char, 8192> what{}, hint{};
  } details;
};

Blame blame_of(MpiJob& job, const std::optional<Error>& own) {
  if (!own) return Blame::none;
  if (!job.failed || own->fault() != Fault::communication) return Blame::own_error;
  const auto loss = job.watch.loss();
  return loss && loss->kind == RankFailure::Kind::failed ? Blame::interrupted : Blame::timeout;
}

}  // namespace

std::optional<Error> agree_on_error(MpiJob& job, MpiJob& parent, MPI_Comm comm,
                                    const std::optional<Error>& own, double deadline_s) {
  const auto verdict = std::make_shared<Verdict>();
  const Blame blame = blame_of(job, own);
  const Deadline deadline(kReportWithin_s + (blame == Blame::timeout ? 0 : deadline_s));
  MPI_Request request = MPI_REQUEST_NULL;
  const auto wait = [&] {
    if (complete_by(request, deadline, job.crowded, [&] { return parent.watch.hopeless(0); })) return;
    // A rank that already has the result may have exited.
    if (complete_by(request, Deadline(kInterruptAfter_s), job.crowded)) return;
    static auto& in_use_by_mpi = *new std::vector<std::shared_ptr<Verdict>>;
    in_use_by_mpi.push_back(verdict);
    parent.failed = true;
    const Error known = own.value_or(Error(Fault::communication, "another rank was lost or did not finish"));
    throw Error(Fault::communication, known.what(), known.hint());
  };
  int rank = 0;
  MPI_Comm_rank(comm, &rank);
  verdict->blamed = {static_cast<int>(blame), rank};
  check_mpi(MPI_Iallreduce(MPI_IN_PLACE, verdict->blamed.data(), 1, MPI_2INT, MPI_MINLOC, comm, &request),
            "MPI_Iallreduce");
  if (own && !complete_by(request, Deadline(kInterruptAfter_s), job.crowded)) job.watch.stop(true);
  wait();

  job.watch.stop();
  auto& details = verdict->details;
  details.abandoned = job.failed ? 1 : 0;
  if (own && verdict->blamed[1] == rank) {
    details.fault = own->exit_code();
    std::string_view(own->what()).copy(details.what.data(), details.what.size() - 1);
    own->hint().copy(details.hint.data(), details.hint.size() - 1);
  }
  check_mpi(MPI_Iallreduce(MPI_IN_PLACE, &details, sizeof details, MPI_BYTE, MPI_BOR, comm, &request),
            "MPI_Iallreduce");
  wait();
  job.failed = details.abandoned != 0;
  if (details.fault == 0) return std::nullopt;
  return Error(static_cast<Fault>(details.fault), details.what.data(), details.hint.data());
}

}  // namespace lockstep::comm
