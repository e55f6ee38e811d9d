# What every job has, whether it runs the trainer or a script.
lockstep_library(
  job
  SOURCES bottleneck/lines.cpp
          bottleneck/monitor.cpp
          bottleneck/rank_probe.cpp
          bottleneck/remedies.cpp
          bottleneck/totals.cpp
          bottleneck/verdict.cpp
          files/checkpoint_steps.cpp
          files/disk_space.cpp
          files/disks.cpp
          files/file_broadcast.cpp
          files/line_file.cpp
          files/line_reader.cpp
          files/manifest.cpp
          files/rescue_token.cpp
          files/run_lock.cpp
          files/scratch_files.cpp
          files/stop_file.cpp
          frontend/abi.cpp
          frontend/python.cpp
          report/json_fields.cpp
          report/outcome_file.cpp
          report/run_directory.cpp
          report/run_files.cpp
          report/run_status.cpp
          report/tensorboard.cpp
          settings/network.cpp
          usage/memory_growth.cpp
          usage/memory_text.cpp
          usage/node_sampler.cpp
          usage/process_family.cpp
          usage/usage_monitor.cpp
          usage/usage_record.cpp
          usage/usage_summary.cpp
  LINKS lockstep::comm
  PRIVATE_LINKS nlohmann_json::nlohmann_json ZLIB::ZLIB)
