lockstep_test(
  slurm
  SOURCES allocation_test.cpp bad_nodes_test.cpp job_test.cpp launcher_test.cpp pytorch_script_test.cpp relaunch_test.cpp script_test.cpp
          shell_text_test.cpp templates_test.cpp wrapper_test.cpp
  LINKS lockstep::slurm)
