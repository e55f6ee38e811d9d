# The `lockstep` command.
lockstep_library(
  cli
  SOURCES bench.cpp
          bench/collectives.cpp
          bench_compress.cpp
          bench_routes.cpp
          bench_training.cpp
          check.cpp
          check_script.cpp
          config_file.cpp
          config_source.cpp
          data.cpp
          dispatch.cpp
          doctor.cpp
          eval.cpp
          export.cpp
          forecast.cpp
          forecast_source.cpp
          generate.cpp
          installation.cpp
          loop_rule.cpp
          predict.cpp
          ranks/container_option.cpp
          ranks/ranks_option.cpp
          recipe.cpp
          report.cpp
          run.cpp
          run_settings.cpp
          scale/scale.cpp
          scale/scale_arguments.cpp
          scale/scale_choice.cpp
          scale/scale_nodes.cpp
          scale/scale_script.cpp
          slurm/slurm.cpp
          slurm/slurm_arguments.cpp
          slurm/slurm_job.cpp
          slurm/slurm_request.cpp
          slurm/slurm_script.cpp
          train.cpp
          trained_model.cpp
          version.cpp
          watch.cpp
  LINKS lockstep::analysis
  PRIVATE_LINKS cxxopts::cxxopts nlohmann_json::nlohmann_json)
# A --set value may contain commas, so only repeated options make a list.
target_compile_definitions(lockstep_cli_general PRIVATE "CXXOPTS_VECTOR_DELIMITER=char(31)" LOCKSTEP_VERSION="${PROJECT_VERSION}")

add_executable(lockstep "${CMAKE_CURRENT_SOURCE_DIR}/main.cpp") # cmake/LockstepInstall.cmake compiles it too
add_dependencies(lockstep lockstep_redirect)
target_link_libraries(lockstep PRIVATE lockstep::cli)
set_target_properties(lockstep PROPERTIES RUNTIME_OUTPUT_DIRECTORY "${PROJECT_BINARY_DIR}")
