lockstep_test(
  trainer_custom
  THREADS graph_heads_test.cpp module_test.cpp
  LINKS lockstep::trainer lockstep_test_threads)
