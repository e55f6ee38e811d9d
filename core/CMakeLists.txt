# Floor 0: what every room stands on.
lockstep_library(
  core
  SOURCES csv.cpp
          error.cpp
          excerpt.cpp
          config/boolean.cpp
          config/config.cpp
          config/config_keys.cpp
          config/config_text.cpp
          config/options.cpp
          config/presets.cpp
          config/setting_check.cpp
          config/setting_value.cpp
          config/unused_settings.cpp
          config/yaml_text.cpp
          device/backends.cpp
          system/command_output.cpp
          system/gpu_inventory.cpp
          system/host_name.cpp
          system/input_file.cpp
          system/hydra.cpp
          system/launcher.cpp
          system/log.cpp
          system/memory_gauge.cpp
          system/nccl_network.cpp
          system/nvml.cpp
          system/output.cpp
          system/path_text.cpp
          system/signals.cpp
          system/slurm_queue.cpp
          system/subprocess.cpp
          system/threads.cpp
          system/watchdog.cpp
          system/wrapped_rank.cpp
          device/device.cpp
          device/energy.cpp
          device/memory_report.cpp
          shape.cpp
  HOT dtype.cpp
      hash.cpp
      json_text.cpp
      random.cpp
      device/host_backend.cpp
      device/host_stream.cpp
      device/host_stream_clock.cpp
      device/memory.cpp
      device/stream.cpp
      device/trace.cpp
      tensor/arena.cpp
      tensor/microbatch.cpp
      tensor/parameters.cpp
      tensor/state.cpp
      vector/vector.cpp
      vector/cpu/arithmetic.cpp
      vector/cpu/cast.cpp
      vector/cpu/reduce.cpp
  LINKS Threads::Threads spdlog::spdlog
  PRIVATE_LINKS lockstep_yaml nlohmann_json::nlohmann_json ${CMAKE_DL_LIBS})

# The number of threads that libraries (oneDNN) use belongs to the calling thread, so streams set it through OpenMP.
if(OpenMP_CXX_FOUND)
  target_sources(lockstep_core PRIVATE system/threads_openmp.cpp)
  target_link_libraries(lockstep_core PRIVATE OpenMP::OpenMP_CXX)
else()
  target_sources(lockstep_core PRIVATE system/threads_plain.cpp)
endif()
# The folder adds its objects to this target.
lockstep_backend_registry(device/backends.cpp)
if(LOCKSTEP_CUDA)
  add_subdirectory(cuda)
endif()
