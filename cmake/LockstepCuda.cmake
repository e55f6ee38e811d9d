# How CUDA sources are compiled. Called only when LOCKSTEP_CUDA is on.

include(LockstepCudaToolkit)
if(NOT NCCL_FOUND)
  message(FATAL_ERROR " Missing dependencies: NCCL.\n Run LOCKSTEP_CUDA=on ./install-dependencies.sh, or pass -DNCCL_ROOT=DIRECTORY.")
endif()
if(NOT cuDNN_FOUND OR NOT cuDNNFrontend_FOUND)
  set(LOCKSTEP_WITHOUT_CUDNN TRUE)
  message(STATUS "cuDNN or its frontend not found: built-in models with convolutions or attention will not run on GPUs")
endif()
message(STATUS "CUDA build: ${CMAKE_CUDA_COMPILER} ${CUDAToolkit_VERSION}, architectures ${CMAKE_CUDA_ARCHITECTURES}, NCCL ${NCCL_VERSION}")

# The newest that CUDA 12 and 13.0 know. It also applies to the headers that kernels include.
set(CMAKE_CUDA_STANDARD 20)

target_compile_options(
  lockstep_compile INTERFACE $<$<COMPILE_LANGUAGE:CUDA>:--extended-lambda --expt-relaxed-constexpr
                             -Xcompiler=-Wall,-Wno-unused-parameter -diag-suppress=20012>)

# CMake makes NVRTC depend on the driver's library. The program must start on hosts that have none.
if(TARGET CUDA::nvrtc)
  set_property(TARGET CUDA::nvrtc PROPERTY INTERFACE_LINK_LIBRARIES "")
endif()

# What programs link that call CUDA.
add_library(lockstep_cuda_runtime INTERFACE)
if(CUDAToolkit_VERSION_MAJOR EQUAL 12)
  # PyTorch loads its libcudart.so.12 first. Before 12.8, that lacks functions which cuDNN's frontend uses, such as cudaLibraryLoadData.
  target_link_libraries(lockstep_cuda_runtime INTERFACE CUDA::cudart_static)
else()
  target_link_libraries(lockstep_cuda_runtime INTERFACE CUDA::cudart)
endif()

# The binary wheel also has a core without CUDA, so it collects the folders for GPUs here.
if(LOCKSTEP_WHEEL_MPI)
  add_library(lockstep_cuda_folders STATIC)
endif()

# lockstep_cuda_folder(comm nccl SOURCES ... LINKS ...): a folder for GPUs, part of lockstep_comm. Its sources are compiled apart, so that
# the room's others are compiled as in a build without CUDA and a compiler cache keeps one object of each.
function(lockstep_cuda_folder room folder)
  cmake_parse_arguments(arg "" "" "SOURCES;LINKS" ${ARGN})
  add_library(lockstep_${room}_${folder} OBJECT ${arg_SOURCES})
  target_link_libraries(lockstep_${room}_${folder} PRIVATE lockstep_compile spdlog::spdlog lockstep_cuda_runtime ${arg_LINKS})
  set(owner lockstep_${room})
  if(TARGET lockstep_cuda_folders)
    set(owner lockstep_cuda_folders)
  endif()
  target_sources(${owner} PRIVATE $<TARGET_OBJECTS:lockstep_${room}_${folder}>)
  foreach(library lockstep_cuda_runtime ${arg_LINKS})
    target_link_libraries(${owner} INTERFACE $<LINK_ONLY:${library}>)
  endforeach()
endfunction()
