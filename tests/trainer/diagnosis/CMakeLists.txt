lockstep_test(
  trainer_diagnosis
  THREADS verdict_test.cpp
  LINKS lockstep::trainer lockstep_test_support)
