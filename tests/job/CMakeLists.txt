lockstep_test(
  job
  THREADS verdict_test.cpp
  SOURCES line_file_test.cpp memory_test.cpp outcome_file_test.cpp run_status_test.cpp saves_test.cpp usage_summary_test.cpp
  LINKS lockstep::job lockstep_test_threads)
