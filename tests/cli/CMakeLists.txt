# The real program in a shell: what it prints and writes, exit codes, messages, interruption.
lockstep_test(
  programs
  SOURCES bench_compress_test.cpp
          bench_test.cpp
          data_test.cpp
          eval_test.cpp
          export_test.cpp
          forecast_test.cpp
          generate_test.cpp
          guards_test.cpp
          help_test.cpp
          interruption_test.cpp
          length_test.cpp
          long_names_test.cpp
          lost_rank_test.cpp
          predict_table_test.cpp
          predict_test.cpp
          recipe_test.cpp
          refusals_test.cpp
          report_test.cpp
          reproducible_test.cpp
          resnet20_test.cpp
          scale_test.cpp
          ../support/shell.cpp
          slurm_test.cpp
          train_test.cpp
          ../support/tiny_run.cpp
          submission_test.cpp
  LINKS lockstep::trainer nlohmann_json::nlohmann_json lockstep_yaml ZLIB::ZLIB)
# Without oneDNN the commands are still tested, on the reference.
target_compile_definitions(test_programs PRIVATE LOCKSTEP_TEST_DEVICE="$<IF:$<BOOL:${dnnl_FOUND}>,cpu,reference>")
target_compile_definitions(test_programs PRIVATE LOCKSTEP_PROGRAM="$<TARGET_FILE:lockstep>" LOCKSTEP_MPIEXEC="${MPIEXEC_EXECUTABLE}")
add_dependencies(test_programs lockstep)
