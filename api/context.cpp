// Contexts: the ranks of the caller's communicator.
#include "include/lockstep/context.h"

#include <algorithm>
#include <set>
#include <span>
#include <utility>

#include "api/call.h"
#include "cli/command.h"
#include "comm/transport/mpi_options.h"
#include "comm/worlds.h"
#include "core/error.h"
#include "core/system/launcher.h"

namespace lockstep::api {
namespace {

bool mpi_is_running() {
  int initialised = 0, finalised = 0;
  MPI_Initialized(&initialised);
  MPI_Finalized(&finalised);
  if (finalised != 0)
    throw Error(Fault::communication, "MPI is already finalised",
                "to use several contexts in turn, initialise MPI yourself");
  return initialised != 0;
}

void require_threaded_mpi() {
  int level = MPI_THREAD_SINGLE;
  if (mpi_is_running()) MPI_Query_thread(&level);
  if (level < MPI_THREAD_MULTIPLE)
    throw Error(Fault::communication, "MPI is not initialised with MPI_THREAD_MULTIPLE",
                "call MPI_Init_thread() with that level first");
}

/// Collective.
lockstep_context* context_with(std::unique_ptr<comm::World> world, MPI_Comm ranks) {
  MPI_Comm copy = MPI_COMM_NULL;
  if (MPI_Comm_dup(ranks, &copy) != MPI_SUCCESS) throw Error(Fault::communication, "MPI_Comm_dup failed");
  return new lockstep_context{std::move(world), MPI_Comm_c2f(copy)};
}

lockstep_context* context_of(MPI_Comm ranks) {
  require_threaded_mpi();
  int inter = 1;
  if (ranks != MPI_COMM_NULL) MPI_Comm_test_inter(ranks, &inter);
  if (inter != 0)
    throw Error(Fault::config, "the communicator is null or an intercommunicator",
                "pass an intracommunicator");
  return context_with(comm::make_mpi_world(MPI_Comm_c2f(ranks)), ranks);
}

/// Starts MPI with these options, unless it is running.
lockstep_context* context_of_world(comm::MpiOptions options) {
  if (mpi_is_running()) {
    int ranks = 1;
    MPI_Comm_size(MPI_COMM_WORLD, &ranks);
    check_launch(read_launch(), ranks);
    return context_of(MPI_COMM_WORLD);
  }
  options.stack_traces = false;
  return context_with(comm::make_mpi_world(nullptr, nullptr, options), MPI_COMM_WORLD);
}

lockstep_context* context_of_group(const lockstep_context& parent, std::span<const int> ranks) {
  const std::set<int> members(ranks.begin(), ranks.end());
  if (members.size() != ranks.size() || !members.contains(parent.world->rank()) || *members.begin() < 0 ||
      *members.rbegin() >= parent.world->size())
    throw Error(Fault::config, "a group needs distinct ranks of its parent, including the caller");
  if (!parent.communicator) throw Error(Fault::config, "lockstep_init_group() needs MPI");
  MPI_Comm whole = MPI_Comm_f2c(*parent.communicator), created = MPI_COMM_NULL;
  MPI_Group all = MPI_GROUP_NULL, chosen = MPI_GROUP_NULL;
  MPI_Comm_group(whole, &all);
  MPI_Group_incl(all, static_cast<int>(ranks.size()), ranks.data(), &chosen);
  // Unlike MPI_Comm_split, this involves only the members, as torch.distributed requires of a backend.
  const int status = MPI_Comm_create_group(whole, chosen, 0, &created);
  MPI_Group_free(&chosen);
  MPI_Group_free(&all);
  if (status != MPI_SUCCESS) throw Error(Fault::communication, "MPI_Comm_create_group failed");
  return new lockstep_context{comm::make_mpi_world(MPI_Comm_c2f(created)), MPI_Comm_c2f(created)};
}

int create_context(lockstep_context** context, const std::function<lockstep_context*()>& connect) {
  return guarded([&] {
    require_argument(static_cast<const void*>(context), "context");
    *context = nullptr;
    *context = connect();
  });
}

}  // namespace
}  // namespace lockstep::api

int lockstep_init(MPI_Comm comm, lockstep_context** context) {
  return lockstep::api::create_context(context, [&] { return lockstep::api::context_of(comm); });
}

int lockstep_init_fortran(int comm, lockstep_context** context) {
  return lockstep::api::create_context(context, [&] {
    lockstep::api::require_threaded_mpi();
    return lockstep::api::context_of(MPI_Comm_f2c(comm));
  });
}

int lockstep_init_world(lockstep_context** context) {
  return lockstep::api::create_context(context,
                                       [] { return lockstep::api::context_of_world({.start_s = 0}); });
}

/// For the Python package: the same, but the process exits unless all ranks start within `deadline_s`. That
/// is recorded in `run_directory`, which may be empty.
extern "C" int lockstep_private_init_world(double deadline_s, const char* run_directory,
                                           lockstep_context** context) {
  using namespace lockstep;
  return api::create_context(
      context, [&] { return api::context_of_world(cli::job_mpi_options(deadline_s, run_directory)); });
}

/// For the Python package: `size` ranks on these nodes, whose messages `carry` moves.
extern "C" int lockstep_private_init_carried(lockstep::comm::Carry carry, int rank, const int* nodes,
                                             int size, lockstep_context** context) {
  using namespace lockstep;
  return api::create_context(context, [&] {
    const comm::Topology topology(std::vector<int>(nodes, nodes + size));
    return new lockstep_context{comm::make_carried_world(carry, rank, topology), std::nullopt};
  });
}

int lockstep_init_group(const lockstep_context* parent, const int* ranks, int count,
                        lockstep_context** group) {
  return lockstep::api::create_context(group, [&] {
    lockstep::api::require_argument(parent, "parent");
    lockstep::api::require_argument(ranks, "ranks");
    return lockstep::api::context_of_group(*parent, {ranks, static_cast<std::size_t>(std::max(count, 0))});
  });
}

void lockstep_finalize(lockstep_context* context) {
  if (context == nullptr) return;
  if (context->communicator) {
    MPI_Comm copy = MPI_Comm_f2c(*context->communicator);
    MPI_Comm_free(&copy);
  }
  delete context;
}

int lockstep_rank(const lockstep_context* context) { return context->world->rank(); }
int lockstep_size(const lockstep_context* context) { return context->world->size(); }
int lockstep_local_rank(const lockstep_context* context) { return context->world->local_rank(); }
int lockstep_local_size(const lockstep_context* context) { return context->world->local_size(); }
