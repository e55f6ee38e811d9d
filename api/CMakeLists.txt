# liblockstep: the C API of include/lockstep/. All other symbols are hidden, so that it can share a process with PyTorch.
add_library(lockstep_shared SHARED)
lockstep_sources(
  lockstep_shared general
  PROFILE general
  SOURCES command.cpp
          context.cpp
          sampler_turn.cpp
          script_monitor.cpp
          script_run.cpp
          script_saves.cpp
          script_stage.cpp
          script_usage.cpp
          status.cpp
          train.cpp
          weights.cpp
  LINKS MPI::MPI_CXX nlohmann_json::nlohmann_json)
add_subdirectory(collectives)
target_compile_definitions(lockstep_shared_general PRIVATE LOCKSTEP_VERSION="${PROJECT_VERSION}")
target_link_libraries(lockstep_shared PRIVATE lockstep::cli)
target_link_options(lockstep_shared PRIVATE "LINKER:--version-script=${CMAKE_CURRENT_SOURCE_DIR}/exports.map")
set_target_properties(
  lockstep_shared PROPERTIES OUTPUT_NAME lockstep SOVERSION 1 LIBRARY_OUTPUT_DIRECTORY "${PROJECT_BINARY_DIR}/lib"
                             LINK_DEPENDS "${CMAKE_CURRENT_SOURCE_DIR}/exports.map")

# For PyTorch models the command needs the library and the Python package, laid out as in an installed prefix.
add_dependencies(lockstep lockstep_shared)
file(MAKE_DIRECTORY "${PROJECT_BINARY_DIR}/share/lockstep/python")
foreach(name lockstep lockstep_autoload lockstep_autoload.egg-info)
  file(CREATE_LINK "${PROJECT_SOURCE_DIR}/python/${name}" "${PROJECT_BINARY_DIR}/share/lockstep/python/${name}" SYMBOLIC)
endforeach()
