lockstep_test(
  cli
  UNSANITIZED bench_compress_test.cpp bench_test.cpp boxes_test.cpp container_test.cpp data_test.cpp eval_test.cpp export_test.cpp forecast_test.cpp
              generate_test.cpp guards_test.cpp help_test.cpp interruption_test.cpp length_test.cpp long_names_test.cpp lost_rank_test.cpp
              predict_table_test.cpp predict_test.cpp recipe_test.cpp refusals_test.cpp report_test.cpp reproducible_test.cpp
              resnet20_test.cpp scale_jobs_test.cpp scale_test.cpp slurm_script_test.cpp slurm_test.cpp submission_test.cpp
              train_test.cpp
  LINKS ZLIB::ZLIB lockstep::trainer lockstep_test_support lockstep_yaml)
add_dependencies(test_cli lockstep)
