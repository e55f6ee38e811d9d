# Compares the operators of a backend with the reference.
add_library(lockstep_test_ops STATIC op_cases.cpp op_cases_convolution.cpp op_cases_image.cpp op_cases_loss.cpp op_cases_sequence.cpp
                                     train_once.cpp twin.cpp)
lockstep_use_profile(lockstep_test_ops test ${LOCKSTEP_JOIN_TESTS})
target_link_libraries(lockstep_test_ops PUBLIC lockstep::models)
