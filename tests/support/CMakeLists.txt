# Fixtures that several test programs share.
set(sources compress_rig.cpp shell.cpp tiny_run.cpp)
if(dnnl_FOUND OR LOCKSTEP_CUDA) # compare a backend with the reference
  list(APPEND sources ops/op_cases.cpp ops/op_cases_convolution.cpp ops/op_cases_image.cpp ops/op_cases_loss.cpp
              ops/op_cases_sequence.cpp ops/train_once.cpp ops/twin.cpp)
endif()
add_library(lockstep_test_support STATIC ${sources})
lockstep_use_profile(lockstep_test_support test ${LOCKSTEP_JOIN_TESTS})
target_link_libraries(lockstep_test_support PUBLIC lockstep::trainer)

add_library(lockstep_mpi_main OBJECT EXCLUDE_FROM_ALL mpi_main.cpp)
lockstep_use_profile(lockstep_mpi_main test ${LOCKSTEP_JOIN_TESTS})

add_library(lockstep_sanitizer_defaults OBJECT sanitizers.cpp)
