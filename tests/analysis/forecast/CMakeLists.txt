lockstep_test(
  analysis_forecast
  UNSANITIZED fit_test.cpp forecast_page_test.cpp forecast_test.cpp rules_test.cpp
  LINKS lockstep::analysis lockstep_hdf5 lockstep_test_support)
