// Contexts: the ranks of the caller's communicator.
#include "include/lockstep/context.h"

#include "api/call.h"
#include "comm/transport/mpi_options.h"
#include "comm/worlds.h"
#include "core/error.h"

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

std::unique_ptr<comm::World> world_of(MPI_Comm ranks) {
  require_threaded_mpi();
  int inter = 1;
  if (ranks != MPI_COMM_NULL) MPI_Comm_test_inter(ranks, &inter);
  if (inter != 0)
    throw Error(Fault::config, "the communicator is null or an intercommunicator",
                "pass an intracommunicator");
  return comm::make_mpi_world(MPI_Comm_c2f(ranks));
}

int create_context(lockstep_context** context, const std::function<std::unique_ptr<comm::World>()>& connect) {
  return guarded([&] {
    require_argument(static_cast<const void*>(context), "context");
    *context = nullptr;
    *context = new lockstep_context{connect()};
  });
}

}  // namespace
}  // namespace lockstep::api

int lockstep_init(MPI_Comm comm, lockstep_context** context) {
  return lockstep::api::create_context(context, [&] { return lockstep::api::world_of(comm); });
}

int lockstep_init_fortran(int comm, lockstep_context** context) {
  return lockstep::api::create_context(context, [&] {
    lockstep::api::require_threaded_mpi();
    return lockstep::api::world_of(MPI_Comm_f2c(comm));
  });
}

int lockstep_init_world(lockstep_context** context) {
  using namespace lockstep;
  return api::create_context(context, [] {
    return api::mpi_is_running()
               ? api::world_of(MPI_COMM_WORLD)
               : comm::make_mpi_world(nullptr, nullptr, {.start_s = 0, .stack_traces = false});
  });
}

void lockstep_finalize(lockstep_context* context) { delete context; }

int lockstep_rank(const lockstep_context* context) { return context->world->rank(); }
int lockstep_size(const lockstep_context* context) { return context->world->size(); }
int lockstep_local_rank(const lockstep_context* context) { return context->world->local_rank(); }
int lockstep_local_size(const lockstep_context* context) { return context->world->local_size(); }
