# The `lockstep` command.
add_executable(lockstep)
lockstep_sources(
  lockstep general
  PROFILE general
  SOURCES bench.cpp
          bench_compress.cpp
          config_file.cpp
          config_source.cpp
          data.cpp
          doctor.cpp
          eval.cpp
          export.cpp
          forecast.cpp
          generate.cpp
          main.cpp
          predict.cpp
          recipe.cpp
          report.cpp
          scale.cpp
          scale_arguments.cpp
          scale_forecast.cpp
          scale_launch.cpp
          scale_rounds.cpp
          slurm.cpp
          slurm_arguments.cpp
          slurm_checks.cpp
          slurm_request.cpp
          train.cpp
          trained_model.cpp
          version.cpp
  LINKS cxxopts::cxxopts)
target_link_libraries(lockstep PRIVATE lockstep::tools lockstep::slurm)
# A --set value may contain commas, so only repeated options make a list.
target_compile_definitions(lockstep_general PRIVATE "CXXOPTS_VECTOR_DELIMITER=char(31)" LOCKSTEP_VERSION="${PROJECT_VERSION}")
set_target_properties(lockstep PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${PROJECT_BINARY_DIR}")
