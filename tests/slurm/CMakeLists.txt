lockstep_test(
  slurm
  SOURCES allocation_test.cpp bad_nodes_test.cpp job_test.cpp times_test.cpp
  UNSANITIZED pytorch_script_test.cpp relaunch_test.cpp resources_test.cpp script_test.cpp templates_test.cpp wrapper_test.cpp
  LINKS lockstep::slurm)
if(NOT LOCKSTEP_SANITIZE)
  add_dependencies(test_slurm lockstep) # the supervisor and the wrapper of the batch scripts
endif()
