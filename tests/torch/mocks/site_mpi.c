/* A preloaded library that gives the installed MPI three habits of vendor libraries. It also stands for the CUDA driver.
 *
 * UCX reads UCX_MODULES when it is loaded (ucs/sys/init.c), and its CUDA module calls cuInit() (uct/cuda/base/cuda_md.c).
 * UCX also installs a handler for SIGHUP then, unless UCX_DEBUG_SIGNO is 0 (ucs/debug/debug.c).
 * Cray MPICH aborts if MPICH_GPU_SUPPORT_ENABLED is 1 and no GTL library is linked (intro_mpi(3)). */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { kNotInitialized = 3 };
static int loads_cuda_module, has_driver_started;

static int is_set_to(const char* name, const char* value) { return getenv(name) && strcmp(getenv(name), value) == 0; }

static void enter_debug_mode(int number) { (void)number; }

__attribute__((constructor)) static void read_ucx_settings(void) {
  loads_cuda_module = !is_set_to("UCX_MODULES", "^cuda");
  if (!is_set_to("UCX_DEBUG_SIGNO", "0")) sigaction(SIGHUP, &(struct sigaction){.sa_handler = enter_debug_mode}, NULL);
}

int cuDeviceGetCount(int* count) {
  *count = 0;
  return has_driver_started ? 0 : kNotInitialized;
}

int MPI_Init_thread(int* argc, char*** argv, int required, int* provided) {
  has_driver_started = loads_cuda_module;
  if (is_set_to("MPICH_GPU_SUPPORT_ENABLED", "1")) {
    if (!dlopen("libmpi_gtl_cuda.so.0", RTLD_LAZY | RTLD_NOLOAD)) {
      fputs("MPIDI_CRAY_init: GPU_SUPPORT_ENABLED is requested, but GTL library is not linked\n", stderr);
      abort();
    }
    puts("GPU support is on");
  }
  /* Python does not load MPI into the global scope. */
  Dl_info caller;
  dladdr(__builtin_return_address(0), &caller);
  void* scope = dlopen(caller.dli_fname, RTLD_LAZY | RTLD_NOLOAD);
  int (*real)(int*, char***, int, int*) = dlsym(scope ? scope : RTLD_DEFAULT, "PMPI_Init_thread");
  return real(argc, argv, required, provided);
}
