lockstep_test(
  tools_ranks
  SOURCES gpu_binding_test.cpp job_rank_test.cpp launch_command_test.cpp messages_test.cpp run_arguments_test.cpp
  LINKS lockstep::tools lockstep_test_support)

# `-n` with the real launcher, in a pseudo-terminal.
find_package(Python3 COMPONENTS Interpreter QUIET)
if(Python3_FOUND AND dnnl_FOUND AND NOT LOCKSTEP_SANITIZE)
  add_test(NAME tools_ranks.one_program COMMAND ${Python3_EXECUTABLE} -B ${CMAKE_CURRENT_SOURCE_DIR}/one_program.py $<TARGET_FILE:lockstep>)
  lockstep_mpi_properties(tools_ranks.one_program 2)
endif()
