# The CUDA runtime of both stand-ins. It is shared, so that a process with PyTorch and the emulated build has only one.
# The caller provides the target cuda_headers.
add_library(simulated_cuda SHARED copies.cpp devices.cpp graphs.cpp hardware.cpp memory.cpp queue.cpp streams.cpp)
set_target_properties(simulated_cuda PROPERTIES CXX_VISIBILITY_PRESET default UNITY_BUILD ON)
target_compile_features(simulated_cuda PUBLIC cxx_std_23)
target_link_libraries(simulated_cuda PUBLIC cuda_headers PRIVATE pthread)
