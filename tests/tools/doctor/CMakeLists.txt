# `lockstep doctor`: judgements on measured values, and the command on this machine; ../cluster has several hosts.
lockstep_test(
  doctor
  SOURCES files_test.cpp
          network_test.cpp
          ranks_test.cpp
          run_test.cpp
          ../../support/shell.cpp
          ../../support/tiny_run.cpp
  LINKS lockstep::doctor nlohmann_json::nlohmann_json)
target_compile_definitions(test_doctor PRIVATE LOCKSTEP_TEST_DEVICE="$<IF:$<BOOL:${dnnl_FOUND}>,cpu,reference>")
target_compile_definitions(test_doctor PRIVATE LOCKSTEP_PROGRAM="$<TARGET_FILE:lockstep>" LOCKSTEP_MPIEXEC="${MPIEXEC_EXECUTABLE}")
add_dependencies(test_doctor lockstep)
