lockstep_test(
  analysis_check
  SOURCES trial_test.cpp
  LINKS lockstep::analysis)
