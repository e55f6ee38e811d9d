# Floor 3: the `lockstep` command, made in the build directory itself.
add_executable(
  lockstep
  bench.cpp
  bench_compress.cpp
  config_file.cpp
  data.cpp
  doctor.cpp
  eval.cpp
  export.cpp
  forecast.cpp
  generate.cpp
  main.cpp
  report.cpp
  scale.cpp
  scale_forecast.cpp
  scale_launch.cpp
  scale_rounds.cpp
  scale_arguments.cpp
  predict.cpp
  slurm.cpp
  slurm_arguments.cpp
  recipe.cpp
  train.cpp
  trained_model.cpp
  version.cpp
  config_source.cpp
  slurm_checks.cpp
  slurm_request.cpp)
# A --set value may be a list: only repeated options make several.
target_compile_definitions(lockstep PRIVATE "CXXOPTS_VECTOR_DELIMITER=char(31)")
# Reading a command line takes no time, but compiling cxxopts and its regular expressions in each of these does.
target_compile_options(lockstep PRIVATE $<$<CONFIG:Release>:-O1>)
target_link_libraries(lockstep PRIVATE lockstep::doctor lockstep::scaling lockstep::slurm lockstep::trainer cxxopts::cxxopts
                                       nlohmann_json::nlohmann_json)
if(LOCKSTEP_JOIN_LIBRARY)
  lockstep_join_sources(lockstep 10)
endif()
set_target_properties(lockstep PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${PROJECT_BINARY_DIR}")
