lockstep_test(
  comm_cuda_mpi
  LABELS gpu
  RANKS 1 2
  UNSANITIZED autotune_device_test.cpp compress_exchange_test.cpp device_transport_test.cpp peer_test.cpp
  LINKS lockstep::comm lockstep_test_compress)
