lockstep_test(
  trainer_diagnosis
  THREADS diagnosed_run_test.cpp verdict_test.cpp
  LINKS lockstep::trainer lockstep_test_support)
