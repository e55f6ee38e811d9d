lockstep_test(
  analysis_doctor
  UNSANITIZED files_test.cpp network_test.cpp ranks_test.cpp results_test.cpp run_test.cpp site_test.cpp
  LINKS lockstep::analysis lockstep_test_support)
add_dependencies(test_analysis_doctor lockstep)
