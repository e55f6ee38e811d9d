lockstep_test(
  tools_check
  SOURCES trial_test.cpp
  LINKS lockstep::tools)
