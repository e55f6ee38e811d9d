// As in a user's program, MPI belongs to main(). All ranks run all tests.
#include <gtest/gtest.h>
#include <mpi.h>

#ifdef LOCKSTEP_CHECK_LEAKS
#include <sanitizer/lsan_interface.h>
#endif

int main(int argc, char** argv) {
  int provided = 0, rank = 0;
  {
#ifdef LOCKSTEP_CHECK_LEAKS
    const __lsan::ScopedDisabler disabler;  // MPI leaks here, partly in plugins that it has unloaded again
#endif
    MPI_Init_thread(&argc, &argv, MPI_THREAD_MULTIPLE, &provided);
  }
  MPI_Comm_rank(MPI_COMM_WORLD, &rank);
  GTEST_FLAG_SET(brief, rank != 0);
  ::testing::InitGoogleTest(&argc, argv);
  const int code = RUN_ALL_TESTS();
#ifdef LOCKSTEP_CHECK_LEAKS
  __lsan_do_leak_check();  // replaces the check at exit, when suppressions could no longer name MPI's plugins
#endif
  MPI_Finalize();
  return code;
}
