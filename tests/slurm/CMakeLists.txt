lockstep_test(
  slurm
  LABELS sanitize
  SOURCES bad_nodes_test.cpp job_test.cpp script_test.cpp shell_text_test.cpp allocation_test.cpp
  LINKS lockstep::slurm)
target_compile_definitions(test_slurm PRIVATE LOCKSTEP_SOURCE="${PROJECT_SOURCE_DIR}")
