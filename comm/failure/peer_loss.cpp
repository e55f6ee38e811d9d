#include "comm/failure/peer_loss.h"

#include <dlfcn.h>

#include <atomic>
#include <csignal>
#include <cstdarg>
#include <cstdlib>

#include "comm/failure/pmix_keeper.h"

namespace lockstep::comm {

namespace {

std::atomic<bool> tolerates_peer_loss{false};

}  // namespace

void tolerate_peer_loss() {
  std::signal(SIGPIPE, [](int) {});  // child processes would inherit SIG_IGN
  tolerates_peer_loss = true;
  keep_pmix_connection();
}

/// Overrides Open MPI's handler. Version 5 calls it without a communicator when a TCP peer resets its
/// connection, regardless of MPI_ERRORS_RETURN.
extern "C" [[gnu::weak, gnu::visibility("default")]] void ompi_mpi_errors_are_fatal_comm_handler(
    void* communicator, int* code, ...) {
  if (tolerates_peer_loss && communicator == nullptr && code == nullptr) return;
  std::va_list arguments;
  va_start(arguments, code);
  const char* message = va_arg(arguments, const char*);
  va_end(arguments);
  void* original = dlsym(RTLD_NEXT, __func__);
  if (original == nullptr) std::abort();
  reinterpret_cast<void (*)(void*, int*, ...)>(original)(communicator, code, message, nullptr);
}

}  // namespace lockstep::comm
