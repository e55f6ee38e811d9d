# Starts and supervises ranks, with or without Slurm.
lockstep_embed_scripts(container_entry.h lockstep::launch SCRIPTS container.sh CONSTANTS kContainer)

lockstep_library(
  launch
  SOURCES container.cpp
          launcher.cpp
          ranks/allocation.cpp
          ranks/container_relay.cpp
          ranks/gpu_binding.cpp
          ranks/job_rank.cpp
          ranks/job_status.cpp
          ranks/launch_command.cpp
          ranks/launcher_process.cpp
          ranks/messages.cpp
          ranks/restarts.cpp
          ranks/signal_queue.cpp
          ranks/supervisor.cpp
          ranks/wrapper.cpp
          relaunch/job_files.cpp
          relaunch/job_machine.cpp
          relaunch/launch_watch.cpp
          script/loop_settings.cpp
          script/restart_advice.cpp
          script/run_arguments.cpp
          script/script_command.cpp
          shell_text.cpp
  LINKS lockstep::job
  PRIVATE_LINKS ${CMAKE_DL_LIBS})
