# Linked with a fake in place of NCCL.
lockstep_test(
  comm_cuda_fake_nccl
  LABELS gpu
  UNSANITIZED communicator_test.cpp fake_nccl.cpp watch_test.cpp ${PROJECT_SOURCE_DIR}/comm/nccl/communicator.cpp
              ${PROJECT_SOURCE_DIR}/comm/nccl/family.cpp ${PROJECT_SOURCE_DIR}/comm/nccl/watch.cpp
              ${PROJECT_SOURCE_DIR}/comm/transport/report.cpp
  LINKS lockstep::core)
target_include_directories(test_comm_cuda_fake_nccl PRIVATE ${NCCL_INCLUDE_DIR})
