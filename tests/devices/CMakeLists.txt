# The doctor gets an answer from the device in time, and whole trainings on CPU and GPU agree. The latter is skipped (77) without a GPU.
if(TARGET lockstep)
  add_test(NAME devices.doctor_measures_speed COMMAND lockstep doctor)
  set_tests_properties(devices.doctor_measures_speed PROPERTIES LABELS gpu PASS_REGULAR_EXPRESSION "GFLOP/s per rank in.*ok +step " TIMEOUT 120)
endif()
find_package(Python3 COMPONENTS Interpreter QUIET)
if(TARGET lockstep AND Python3_FOUND)
  add_test(NAME devices.same_results COMMAND ${Python3_EXECUTABLE} ${CMAKE_CURRENT_SOURCE_DIR}/same_results.py
                                             $<TARGET_FILE:lockstep>)
  set_tests_properties(devices.same_results PROPERTIES LABELS gpu SKIP_RETURN_CODE 77 TIMEOUT 600 PROCESSORS 2 ENVIRONMENT "${mpi_environment}")
endif()
