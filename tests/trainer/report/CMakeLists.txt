lockstep_test(
  trainer_report
  THREADS diagnosed_run_test.cpp exchange_cost_test.cpp noise_scale_test.cpp plan_text_test.cpp progress_line_test.cpp
          run_figures_test.cpp sinks_test.cpp trace_test.cpp
  SOURCES line_reader_test.cpp goodput_test.cpp resumed_log_test.cpp run_files_test.cpp run_log_test.cpp
  LINKS ZLIB::ZLIB lockstep::trainer lockstep_test_support)
