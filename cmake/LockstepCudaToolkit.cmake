# Enables the CUDA language, and looks for the toolkit, NCCL, and cuDNN with its header-only frontend. Only the toolkit is required here.

# What cmake/cuda.sh installs where the system has nothing suitable.
cmake_path(SET LOCKSTEP_OWN_TOOLKIT NORMALIZE "${CMAKE_CURRENT_LIST_DIR}/../build/cuda-toolkit")
cmake_path(SET LOCKSTEP_OWN_LIBRARIES NORMALIZE "${CMAKE_CURRENT_LIST_DIR}/../build/cuda-libraries")

function(lockstep_ask_cuda_script question result)
  execute_process(COMMAND "${CMAKE_CURRENT_FUNCTION_LIST_DIR}/cuda.sh" ${question} OUTPUT_VARIABLE answer OUTPUT_STRIP_TRAILING_WHITESPACE)
  set(${result} "${answer}" PARENT_SCOPE)
endfunction()

if(NOT CMAKE_CUDA_COMPILER AND NOT DEFINED ENV{CUDACXX})
  lockstep_ask_cuda_script(nvcc nvcc)
  if(nvcc)
    set(CMAKE_CUDA_COMPILER "${nvcc}" CACHE FILEPATH "CUDA compiler" FORCE)
  endif()
endif()
if(NOT CMAKE_CUDA_HOST_COMPILER AND NOT DEFINED ENV{CUDAHOSTCXX})
  set(nvcc ${CMAKE_CUDA_COMPILER} $ENV{CUDACXX} nvcc)
  list(GET nvcc 0 nvcc)
  lockstep_ask_cuda_script("host;${nvcc}" host_compiler)
  if(host_compiler)
    set(CMAKE_CUDA_HOST_COMPILER "${host_compiler}" CACHE FILEPATH "The C++ compiler that nvcc calls" FORCE)
  endif()
endif()
if(NOT CMAKE_CUDA_ARCHITECTURES)
  set(architectures "$ENV{CUDAARCHS}")
  if(NOT architectures)
    lockstep_ask_cuda_script(architectures architectures)
  endif()
  if(NOT architectures)
    set(architectures 80 90) # A100; H100 and H200. Newer GPUs compile the PTX.
  endif()
  # Cached, so that the build does not change when a host with other GPUs reconfigures it.
  set(CMAKE_CUDA_ARCHITECTURES "${architectures}" CACHE STRING "CUDA architectures" FORCE)
endif()
enable_language(CUDA)
find_package(CUDAToolkit 12.0 REQUIRED)
# Otherwise programs would be linked with the libstdc++ of the host compiler, which may be too old for the other sources.
set(CMAKE_CUDA_IMPLICIT_LINK_DIRECTORIES "${CUDAToolkit_LIBRARY_DIR}")

# The oldest versions that have every name the code uses.
list(APPEND CMAKE_PREFIX_PATH "${LOCKSTEP_OWN_LIBRARIES}")
find_package(NCCL 2.27)
find_package(cuDNN 9)
find_package(cuDNNFrontend 1.13)
