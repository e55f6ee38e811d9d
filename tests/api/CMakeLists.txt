# liblockstep as its users see it: these tests link only the shared library.
add_executable(test_api main.cpp collectives_test.cpp errors_test.cpp groups_test.cpp training_test.cpp)
lockstep_use_profile(test_api test ${LOCKSTEP_JOIN_TESTS})
target_link_libraries(test_api PRIVATE lockstep_shared MPI::MPI_CXX lockstep_sanitizer_defaults)

set(prefix mpi.api)
set(labels)
if(LOCKSTEP_SANITIZE STREQUAL "address")
  set(prefix api.ranks) # sanitized tests are named after the directory that they test
  set(labels sanitize)
  lockstep_add_to_group(sanitize_tests test_api)
  lockstep_add_to_group(sanitize_tests_api test_api)
  set_source_files_properties(main.cpp PROPERTIES COMPILE_DEFINITIONS LOCKSTEP_CHECK_LEAKS)
endif()
function(lockstep_api_test ranks filter)
  add_test(NAME ${prefix}.${ranks} COMMAND ${MPIEXEC_EXECUTABLE} --bind-to none -n ${ranks} $<TARGET_FILE:test_api> --gtest_filter=${filter})
  lockstep_mpi_properties(${prefix}.${ranks} ${ranks} ${labels})
endfunction()
lockstep_api_test(1 -*.split_*:*.lost_lock_*:*.hdf5_*)
lockstep_api_test(3 -*.split_*)
lockstep_api_test(4 *.split_*)

# The launch order only spans ranks on GPUs, so it is tested by itself, with threads as ranks.
lockstep_test(api_launch_order THREADS launch_order_test.cpp ${PROJECT_SOURCE_DIR}/api/collectives/launch_order.cpp LINKS lockstep::core)

add_test(NAME api.headers_and_symbols COMMAND ${CMAKE_CURRENT_SOURCE_DIR}/headers_and_symbols.sh $<TARGET_FILE:lockstep_shared>
                                              ${CMAKE_C_COMPILER} ${CMAKE_CXX_COMPILER} ${MPI_C_INCLUDE_DIRS})
find_package(Python3 3.9 QUIET COMPONENTS Interpreter)
if(Python3_FOUND)
  add_test(NAME api.ctypes_layout COMMAND Python3::Interpreter ${CMAKE_CURRENT_SOURCE_DIR}/ctypes_layout.py ${CMAKE_C_COMPILER})
endif()
