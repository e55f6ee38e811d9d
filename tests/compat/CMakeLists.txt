# Files and programs of earlier releases: see README.md.
find_package(Python3 3.9 QUIET COMPONENTS Interpreter)
if(NOT Python3_FOUND OR NOT dnnl_FOUND OR LOCKSTEP_SANITIZE OR LOCKSTEP_EMULATED_GPU)
  return()
endif()

set(releases ${CMAKE_CURRENT_BINARY_DIR}/releases)
file(REMOVE_RECURSE ${releases})
file(GLOB archives CONFIGURE_DEPENDS *.tar.xz)
foreach(archive IN LISTS archives)
  file(ARCHIVE_EXTRACT INPUT ${archive} DESTINATION ${releases})
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${archive})
endforeach()

# Compiled with the released headers, linked with today's library.
add_executable(compat_collectives collectives.c)
add_executable(compat_fit_line ${releases}/c98c6eed/programs/examples/cpp/fit_line.cpp)
foreach(program compat_collectives compat_fit_line)
  target_include_directories(${program} SYSTEM PRIVATE ${releases}/c98c6eed/programs/include)
  target_link_libraries(${program} PRIVATE lockstep_shared MPI::MPI_CXX)
endforeach()

# The python3 on PATH when the tests run, which may be another environment than when CMake ran.
foreach(suite Release_bb44092 Release_36d80bb Release_c98c6eed Release_92be6e0c Release_1a2e608a Programs Controls
              PyTorch_run PyTorch_own_loop PyTorch_recipe PyTorch_script)
  string(TOLOWER compat.${suite} test)
  add_test(NAME ${test} COMMAND env python3 ${CMAKE_CURRENT_SOURCE_DIR}/check.py ${suite} --program $<TARGET_FILE:lockstep>
                                --build ${CMAKE_CURRENT_BINARY_DIR} --mpiexec ${MPIEXEC_EXECUTABLE} --build-type $<CONFIG>)
  lockstep_mpi_properties(${test} 1)
  if(suite MATCHES "^PyTorch")
    set_tests_properties(${test} PROPERTIES LABELS torch SKIP_RETURN_CODE 77)
  endif()
endforeach()
