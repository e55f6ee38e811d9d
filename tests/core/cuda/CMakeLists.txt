lockstep_test(
  core_cuda
  LABELS gpu
  UNSANITIZED stream_test.cpp vector_test.cpp
  LINKS lockstep::core)
