# Scaling studies on timings whose answer is known; ../programs starts real ones.
lockstep_test(
  scaling
  LABELS sanitize
  SOURCES escape_test.cpp comparison_test.cpp evaluation_page_test.cpp findings_test.cpp forecast_text_test.cpp run_record_test.cpp
          run_times_test.cpp statistics_test.cpp study_test.cpp
  LINKS lockstep::scaling)
