lockstep_test(
  comm_mpi
  RANKS 1 2 3 4
  UNSANITIZED allreduce_mpi_test.cpp compress_mpi_test.cpp mpi_test.cpp ../conformance.cpp
  LINKS lockstep::comm lockstep_test_compress)

# Again with every message split into pieces, like those above 1 GiB.
add_test(NAME mpi.comm_mpi_pieces.3 COMMAND ${MPIEXEC_EXECUTABLE} --bind-to none -n 3 $<TARGET_FILE:test_comm_mpi>
                                            --gtest_filter=-*OverMpi.*:CompressMpi.* --piece-bytes=1000)
lockstep_mpi_properties(mpi.comm_mpi_pieces.3 3)
