# Floor 0: what every room stands on.
lockstep_library(
  core
  SOURCES
    arena.cpp
    config.cpp
    config_keys.cpp
    config_text.cpp
    device.cpp
    dtype.cpp
    energy.cpp
    error.cpp
    excerpt.cpp
    hash.cpp
    host_backend.cpp
    host_name.cpp
    host_stream_clock.cpp
    host_stream.cpp
    input_file.cpp
    launcher.cpp
    log.cpp
    memory.cpp
    options.cpp
    output.cpp
    parameters.cpp
    path_text.cpp
    random.cpp
    setting_check.cpp
    setting_value.cpp
    shape.cpp
    state.cpp
    stream.cpp
    threads.cpp
    trace.cpp
    vector/cpu/arithmetic.cpp
    vector/cpu/cast.cpp
    vector/cpu/reduce.cpp
    vector/vector.cpp
    yaml_text.cpp
    # What talks to the system around the program.
    command_output.cpp
    slurm_queue.cpp
    # Text formats.
    boolean.cpp
    csv.cpp
  ALONE backends.cpp
  LINKS Threads::Threads spdlog::spdlog
  PRIVATE_LINKS lockstep_yaml)

# The number of threads that libraries (oneDNN) use belongs to the calling thread, so streams set it through OpenMP.
if(OpenMP_CXX_FOUND)
  target_sources(lockstep_core PRIVATE threads_openmp.cpp)
  target_link_libraries(lockstep_core PRIVATE OpenMP::OpenMP_CXX)
else()
  target_sources(lockstep_core PRIVATE threads_plain.cpp)
endif()
# The folder adds its objects to this target.
if(LOCKSTEP_CUDA)
  set_source_files_properties(backends.cpp PROPERTIES COMPILE_DEFINITIONS LOCKSTEP_WITH_CUDA=1)
  add_subdirectory(cuda)
endif()
