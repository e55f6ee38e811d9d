// A profiling library for MPI that prints which thread creates each communicator or window.
#define _GNU_SOURCE
#include <mpi.h>
#include <stdio.h>
#include <unistd.h>

static void report(const char* function) {
  printf("%s on %s\n", function, gettid() == getpid() ? "the main thread" : "another thread");
  fflush(stdout);
}

int MPI_Comm_idup(MPI_Comm comm, MPI_Comm* copy, MPI_Request* request) {
  report(__func__);
  return PMPI_Comm_idup(comm, copy, request);
}

int MPI_Win_allocate_shared(MPI_Aint size, int unit, MPI_Info info, MPI_Comm comm, void* base,
                            MPI_Win* window) {
  report(__func__);
  return PMPI_Win_allocate_shared(size, unit, info, comm, base, window);
}
