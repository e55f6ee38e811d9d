lockstep_test(
  analysis_bench
  THREADS bench_allreduce_test.cpp bench_averaging_test.cpp bench_format_test.cpp
  SOURCES bench_pattern_test.cpp
  UNSANITIZED bench_families_test.cpp bench_step_test.cpp
  LINKS lockstep::analysis lockstep_test_threads)
