// MPI's own collectives as programs call it, to be measured beside our schedules.
#include <array>
#include <utility>

#include "comm/allreduce/schedule.h"
#include "comm/transport/mpi_job.h"

namespace lockstep::comm {

namespace {

constexpr int kBaselineBuckets = 16;

MPI_Datatype type_of(const FlatSpan& data) {
  if (const auto type = mpi_datatype(data.dtype)) return *type;
  throw Error(Fault::config, "MPI has no type for " + std::string(name_of(data.dtype)), "use f32 or f64");
}

void blocking(MPI_Comm comm, const FlatSpan& data) {
  check_mpi(
      MPI_Allreduce(MPI_IN_PLACE, data.data, static_cast<int>(data.count), type_of(data), MPI_SUM, comm),
      "MPI_Allreduce");
}

void in_parts(MPI_Comm comm, const FlatSpan& data, int parts) {
  std::array<MPI_Request, kBaselineBuckets> requests{};
  for (int part = 0; part < parts; ++part) {
    const Range range = chunk_of({0, data.count}, parts, part);
    check_mpi(MPI_Iallreduce(MPI_IN_PLACE, data.at(range.first), static_cast<int>(range.count), type_of(data),
                             MPI_SUM, comm, &requests[static_cast<std::size_t>(part)]),
              "MPI_Iallreduce");
  }
  check_mpi(MPI_Waitall(parts, requests.data(), MPI_STATUSES_IGNORE), "MPI_Waitall");
}

void other_collective(MPI_Comm comm, const BenchedCall& call, const FlatSpan& data) {
  using enum BenchedCall::Kind;
  int ranks = 1;
  MPI_Comm_size(comm, &ranks);
  MPI_Datatype type = type_of(data);
  const auto count = static_cast<int>(data.count), chunk = count / ranks;
  switch (call.kind) {
    case all_gather:
      return check_mpi(MPI_Allgather(MPI_IN_PLACE, 0, type, data.data, chunk, type, comm), "MPI_Allgather");
    case reduce_scatter:
      return check_mpi(MPI_Reduce_scatter_block(MPI_IN_PLACE, data.data, chunk, type, MPI_SUM, comm),
                       "MPI_Reduce_scatter_block");
    case broadcast:
      return check_mpi(MPI_Bcast(data.data, count, type, call.root, comm), "MPI_Bcast");
    case all_to_all:
      return check_mpi(MPI_Alltoall(data.data, chunk / 2, type, data.at(count / 2), chunk / 2, type, comm),
                       "MPI_Alltoall");
    case all_reduce:
      break;
  }
  std::unreachable();
}

}  // namespace

std::optional<MPI_Datatype> mpi_datatype(Dtype dtype) {
  switch (dtype) {
    case Dtype::f64:
      return MPI_DOUBLE;
    case Dtype::f32:
      return MPI_FLOAT;
    case Dtype::i64:
      return MPI_INT64_T;
    case Dtype::i32:
      return MPI_INT32_T;
    default:
      return std::nullopt;  // MPI has no 16-bit floats
  }
}

std::vector<Baseline> mpi_baselines(MpiJob& job, const BenchedCall& call) {
  MPI_Comm comm = MPI_COMM_NULL;
  check_mpi(MPI_Comm_dup(job.world, &comm), "MPI_Comm_dup");
  job.measured.push_back(comm);
  if (call.kind != BenchedCall::Kind::all_reduce)
    return {{.name = "mpi_blocking",
             .run = [comm, call](FlatSpan data) { other_collective(comm, call, data); },
             .scatters_to_start = true}};
  return {{"mpi_blocking", [comm](FlatSpan data) { blocking(comm, data); }},
          {"mpi_nonblocking", [comm](FlatSpan data) { in_parts(comm, data, 1); }},
          {"mpi_16_buckets", [comm](FlatSpan data) { in_parts(comm, data, kBaselineBuckets); }}};
}

}  // namespace lockstep::comm
