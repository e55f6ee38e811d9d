lockstep_test(
  core
  THREADS start_gate_test.cpp stream_graph_test.cpp stream_test.cpp trace_test.cpp vector_cast_test.cpp vector_test.cpp
          watchdog_test.cpp words_test.cpp
  SOURCES arena_test.cpp config_fuzz_test.cpp config_mapping_test.cpp config_refusal_test.cpp config_scope_test.cpp config_test.cpp
          dtype_test.cpp energy_test.cpp error_test.cpp excerpt_test.cpp input_file_test.cpp json_text_test.cpp launcher_test.cpp log_test.cpp
          memory_test.cpp nccl_network_test.cpp options_test.cpp output_test.cpp parameters_random_test.cpp parameters_test.cpp path_text_test.cpp
          random_test.cpp registry_test.cpp rounding_test.cpp setting_value_test.cpp slurm_queue_test.cpp state_test.cpp
          subprocess_test.cpp text_formats_test.cpp vector_places_test.cpp
  LINKS lockstep::core)
target_compile_definitions(test_core PRIVATE $<$<BOOL:${LOCKSTEP_CUDA}>:LOCKSTEP_WITH_CUDA=1>)

if(LOCKSTEP_CUDA)
  add_subdirectory(cuda)
endif()
