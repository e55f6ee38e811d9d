lockstep_test(
  trainer
  THREADS auto_test.cpp batch_plan_test.cpp compression_start_test.cpp compression_test.cpp culprits_test.cpp later_gpt_test.cpp
          masked_loss_test.cpp moving_average_test.cpp recompute_test.cpp reproducible_test.cpp run_plan_test.cpp signals_test.cpp
          step_engine_test.cpp step_rules_test.cpp target_test.cpp time_limit_test.cpp training_test.cpp
  SOURCES recipes_test.cpp settings_page_test.cpp
  UNSANITIZED all_pairs_test.cpp data_forms_test.cpp layers_start_test.cpp layers_test.cpp schema_laws_test.cpp stage_in_test.cpp
  LINKS lockstep::trainer lockstep_hdf5 lockstep_test_support)

add_subdirectory(checkpoint)
add_subdirectory(custom)
add_subdirectory(external)
add_subdirectory(metric)
add_subdirectory(optim)
add_subdirectory(report)
add_subdirectory(sync)
add_subdirectory(weights)
if(LOCKSTEP_CUDA)
  add_subdirectory(cuda)
endif()
