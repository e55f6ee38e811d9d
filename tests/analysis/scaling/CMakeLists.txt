lockstep_test(
  analysis_scaling
  SOURCES choice_test.cpp claims_test.cpp comparison_test.cpp escape_test.cpp evaluation_page_test.cpp findings_test.cpp
          forecast_text_test.cpp run_record_test.cpp ranking_test.cpp run_times_test.cpp script_study_test.cpp statistics_test.cpp
          study_report_test.cpp study_test.cpp
  LINKS lockstep::analysis)
