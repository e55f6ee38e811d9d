# Fixtures that several test programs share. There is one library per layer, so that a change to the trainer does not make the
# sanitizer stages of comm/ and models/ due.
add_subdirectory(compress)
if(dnnl_FOUND OR LOCKSTEP_CUDA)
  add_subdirectory(ops)
endif()

# Ranks as threads. Their transport runs in every step of most tests, so it is optimised like the libraries.
add_library(lockstep_test_threads STATIC thread_transport.cpp thread_world.cpp)
lockstep_use_profile(lockstep_test_threads hot OFF)
target_link_libraries(lockstep_test_threads PUBLIC lockstep::comm)

add_library(lockstep_test_support STATIC shell.cpp tiny_run.cpp)
lockstep_use_profile(lockstep_test_support test ${LOCKSTEP_JOIN_TESTS})
target_link_libraries(lockstep_test_support PUBLIC lockstep::trainer lockstep_test_threads)

add_library(lockstep_mpi_main OBJECT EXCLUDE_FROM_ALL mpi_main.cpp)
lockstep_use_profile(lockstep_mpi_main test ${LOCKSTEP_JOIN_TESTS})

add_library(lockstep_sanitizer_defaults OBJECT sanitizers.cpp)
