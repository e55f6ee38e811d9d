lockstep_test(
  tools_forecast
  UNSANITIZED forecast_page_test.cpp forecast_test.cpp
  LINKS lockstep::tools lockstep_hdf5 lockstep_test_support)
