# A project of its own, because it is built for one installation of PyTorch. `run` configures it.
cmake_minimum_required(VERSION 4.4)
project(SimulatedGpu CXX)

set(PACKAGES "" CACHE PATH "The site-packages directory that has torch and nvidia")
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
set(CMAKE_LIBRARY_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/lib)
add_compile_options(-O1 -Wall -Wextra)

include_directories(../..)
add_library(cuda_headers INTERFACE)
target_include_directories(cuda_headers SYSTEM INTERFACE ${PACKAGES}/nvidia/cu13/include ${PACKAGES}/nvidia/nccl/include)
add_subdirectory(runtime)

add_library(simulated_libraries SHARED libraries/collectives.cpp libraries/communicator.cpp libraries/device_files.cpp
                                       libraries/fabric.cpp libraries/kernels.cpp libraries/math.cpp libraries/nvml.cpp)
set_target_properties(simulated_libraries PROPERTIES UNITY_BUILD ON)
add_library(script_kernels OBJECT libraries/difference_kernels.cpp libraries/script_kernels.cpp ../emulated_gpu/block.cpp)
set_target_properties(script_kernels PROPERTIES POSITION_INDEPENDENT_CODE ON)
target_compile_options(script_kernels PRIVATE -Wno-unknown-pragmas -ffp-contract=off -fno-strict-aliasing)
target_link_libraries(script_kernels PRIVATE simulated_cuda)
target_link_libraries(simulated_libraries PRIVATE script_kernels simulated_cuda ${CMAKE_DL_LIBS})
file(MAKE_DIRECTORY ${CMAKE_LIBRARY_OUTPUT_DIRECTORY})
# The driver and NVML are opened by these names.
foreach(name libcuda.so.1 libnvidia-ml.so.1)
  file(CREATE_LINK libsimulated_libraries.so ${CMAKE_LIBRARY_OUTPUT_DIRECTORY}/${name} SYMBOLIC)
endforeach()

add_library(simulated_values MODULE values.cpp)
target_compile_options(simulated_values PRIVATE -O0) # compiles sooner
target_include_directories(simulated_values SYSTEM PRIVATE ${PACKAGES}/torch/include)
target_link_directories(simulated_values PRIVATE ${PACKAGES}/torch/lib)
target_link_libraries(simulated_values PRIVATE simulated_cuda c10 c10_cuda torch_cpu)
