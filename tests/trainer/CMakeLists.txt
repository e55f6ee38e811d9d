lockstep_test(
  trainer
  THREADS auto_test.cpp batch_plan_test.cpp compression_start_test.cpp compression_test.cpp culprits_test.cpp later_gpt_test.cpp
          masked_loss_test.cpp moving_average_test.cpp recompute_test.cpp reproducible_test.cpp run_plan_test.cpp signals_test.cpp
          step_engine_test.cpp step_rules_test.cpp target_test.cpp time_limit_test.cpp training_test.cpp
  SOURCES presets_test.cpp recipes_test.cpp settings_page_test.cpp
  UNSANITIZED all_pairs_test.cpp data_forms_test.cpp detector_test.cpp layers_start_test.cpp layers_test.cpp
              schema_laws_test.cpp stage_in_test.cpp
  LINKS lockstep::trainer lockstep_hdf5 lockstep_test_support)

if(NOT LOCKSTEP_SANITIZE) # it replaces operator new and pthread_create, as the sanitizers do
  set(large_jobs ${PROJECT_SOURCE_DIR}/bench/large_jobs)
  add_executable(bench_large_jobs ${large_jobs}/ranks.cpp ${large_jobs}/meter.cpp)
  lockstep_use_profile(bench_large_jobs test OFF)
  target_link_libraries(bench_large_jobs PRIVATE lockstep::trainer lockstep_test_threads lockstep_hdf5 MPI::MPI_CXX ${CMAKE_DL_LIBS})
  find_package(Python3 3.9 COMPONENTS Interpreter QUIET)
  if(Python3_FOUND)
    add_test(NAME trainer.large_jobs COMMAND ${Python3_EXECUTABLE} ${large_jobs}/table.py --check --program $<TARGET_FILE:bench_large_jobs>)
  endif()
endif()

add_subdirectory(balance)
add_subdirectory(checkpoint)
add_subdirectory(custom)
add_subdirectory(external)
add_subdirectory(metric)
add_subdirectory(optim)
add_subdirectory(ranks)
add_subdirectory(report)
add_subdirectory(sync)
add_subdirectory(weights)
if(LOCKSTEP_CUDA)
  add_subdirectory(cuda)
endif()
