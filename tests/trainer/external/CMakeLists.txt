lockstep_test(
  trainer_external
  THREADS data_test.cpp failure_test.cpp update_test.cpp
  LINKS lockstep::trainer lockstep_test_threads)
