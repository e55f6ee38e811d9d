# GPU buffers: under mpirun, because a rank is a process with a GPU.
lockstep_mpi_test(
  comm_device
  RANKS 1 2
  LABELS gpu
  SOURCES ../../support/mpi_main.cpp mpi/autotune_device_test.cpp mpi/device_transport_test.cpp mpi/peer_test.cpp
  LINKS lockstep::comm)

# Compression: the codecs alone, and whole exchanges.
lockstep_test(
  comm_compress_cuda
  LABELS gpu
  SOURCES codec_bytes_test.cpp compress_bitmap_test.cpp compress_kernels_test.cpp
  LINKS lockstep::comm)
lockstep_mpi_test(
  comm_compress_device
  RANKS 1 2
  LABELS gpu
  SOURCES ../../support/mpi_main.cpp ../../support/compress_rig.cpp mpi/compress_exchange_test.cpp
  LINKS lockstep::comm)

# Without NCCL's library: the tests bring their own.
lockstep_test(
  comm_nccl_watch
  LABELS gpu
  SOURCES fake_nccl/communicator_test.cpp fake_nccl/fake_nccl.cpp fake_nccl/watch_test.cpp ${PROJECT_SOURCE_DIR}/comm/nccl/communicator.cpp
          ${PROJECT_SOURCE_DIR}/comm/nccl/family.cpp ${PROJECT_SOURCE_DIR}/comm/nccl/watch.cpp
          ${PROJECT_SOURCE_DIR}/comm/transport/report.cpp
  LINKS lockstep::core)
target_include_directories(test_comm_nccl_watch PRIVATE ${NCCL_INCLUDE_DIR})

add_executable(test_peer_ending_ranks ending_ranks.cpp)
target_link_libraries(test_peer_ending_ranks PRIVATE lockstep::comm lockstep_cuda_runtime)
lockstep_test(
  comm_peer_job_end
  LABELS gpu
  SOURCES job_end_test.cpp
  LINKS lockstep::comm)
target_compile_definitions(
  test_comm_peer_job_end PRIVATE LOCKSTEP_MPIEXEC="${MPIEXEC_EXECUTABLE}"
                                 LOCKSTEP_ENDING_RANKS="$<TARGET_FILE:test_peer_ending_ranks>")
add_dependencies(test_comm_peer_job_end test_peer_ending_ranks)
