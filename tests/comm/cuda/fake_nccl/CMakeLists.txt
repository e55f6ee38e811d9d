# The functions of fake_nccl.cpp replace those of NCCL.
lockstep_test(
  comm_cuda_fake_nccl
  LABELS gpu
  UNSANITIZED communicator_test.cpp fake_nccl.cpp transport_test.cpp watch_test.cpp
  LINKS lockstep::comm lockstep_test_threads)
target_include_directories(test_comm_cuda_fake_nccl PRIVATE ${NCCL_INCLUDE_DIR})
target_link_options(test_comm_cuda_fake_nccl PRIVATE LINKER:--wrap=cudaSetDevice)

add_test(NAME comm.nccl_of_oldest_pytorch COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/oldest_nccl.sh ${CMAKE_NM} $<TARGET_FILE:lockstep_comm>)
set_tests_properties(comm.nccl_of_oldest_pytorch PROPERTIES LABELS gpu)
