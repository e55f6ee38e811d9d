# Floor 0: what every room stands on.
lockstep_library(
  core
  SOURCES
    tensor/arena.cpp
    config/config.cpp
    config/config_keys.cpp
    config/config_text.cpp
    device/device.cpp
    dtype.cpp
    device/energy.cpp
    error.cpp
    excerpt.cpp
    hash.cpp
    device/host_backend.cpp
    system/host_name.cpp
    device/host_stream_clock.cpp
    device/host_stream.cpp
    system/input_file.cpp
    system/launcher.cpp
    system/log.cpp
    device/memory.cpp
    config/options.cpp
    system/output.cpp
    tensor/parameters.cpp
    system/path_text.cpp
    random.cpp
    config/setting_check.cpp
    config/setting_value.cpp
    shape.cpp
    tensor/state.cpp
    device/stream.cpp
    system/threads.cpp
    device/trace.cpp
    vector/cpu/arithmetic.cpp
    vector/cpu/cast.cpp
    vector/cpu/reduce.cpp
    vector/vector.cpp
    config/yaml_text.cpp
    # What talks to the system around the program.
    system/command_output.cpp
    system/slurm_queue.cpp
    # Text formats.
    config/boolean.cpp
    csv.cpp
  ALONE device/backends.cpp
  LINKS Threads::Threads spdlog::spdlog
  PRIVATE_LINKS lockstep_yaml)

# The number of threads that libraries (oneDNN) use belongs to the calling thread, so streams set it through OpenMP.
if(OpenMP_CXX_FOUND)
  target_sources(lockstep_core PRIVATE system/threads_openmp.cpp)
  target_link_libraries(lockstep_core PRIVATE OpenMP::OpenMP_CXX)
else()
  target_sources(lockstep_core PRIVATE system/threads_plain.cpp)
endif()
# The folder adds its objects to this target.
if(LOCKSTEP_CUDA)
  set_source_files_properties(device/backends.cpp PROPERTIES COMPILE_DEFINITIONS LOCKSTEP_WITH_CUDA=1)
  add_subdirectory(cuda)
endif()
