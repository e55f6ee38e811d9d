lockstep_test(
  comm_cuda
  LABELS gpu
  UNSANITIZED codec_bytes_test.cpp compress_bitmap_test.cpp compress_kernels_test.cpp job_end_test.cpp message_codec_test.cpp
  LINKS lockstep::comm)
add_executable(test_peer_ending_ranks ending_ranks.cpp)
lockstep_use_profile(test_peer_ending_ranks test ${LOCKSTEP_JOIN_TESTS})
target_link_libraries(test_peer_ending_ranks PRIVATE lockstep::comm lockstep_cuda_runtime)
add_dependencies(test_comm_cuda test_peer_ending_ranks)

add_subdirectory(fake_nccl)
add_subdirectory(mpi)
