lockstep_test(
  trainer_usage
  SOURCES memory_test.cpp usage_summary_test.cpp
  LINKS lockstep::trainer lockstep_test_support)
