# Runs a compressor on ranks that are threads.
add_library(lockstep_test_compress STATIC compress_rig.cpp)
lockstep_use_profile(lockstep_test_compress test ${LOCKSTEP_JOIN_TESTS})
target_link_libraries(lockstep_test_compress PUBLIC lockstep_test_threads)
