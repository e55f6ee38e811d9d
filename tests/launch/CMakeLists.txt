lockstep_test(
  launch
  SOURCES container_test.cpp gpu_binding_test.cpp job_laws_test.cpp job_machine_test.cpp job_rank_test.cpp launch_command_test.cpp
          launch_watch_test.cpp launcher_test.cpp messages_test.cpp run_arguments_test.cpp shell_text_test.cpp
  LINKS lockstep::launch)

# `-n` with the real launcher, in a pseudo-terminal.
find_package(Python3 COMPONENTS Interpreter QUIET)
if(Python3_FOUND AND dnnl_FOUND AND NOT LOCKSTEP_SANITIZE)
  add_test(NAME launch.one_program COMMAND ${Python3_EXECUTABLE} -B ${CMAKE_CURRENT_SOURCE_DIR}/one_program.py $<TARGET_FILE:lockstep>)
  lockstep_mpi_properties(launch.one_program 2)
endif()
