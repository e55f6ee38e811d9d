# The CUDA folders for a GPU that the host emulates: tests/emulated_gpu runs their kernels, multiplies in place of cuBLASLt and has
# no cuDNN. For the tests labelled gpu where there is none. Called in place of LockstepCuda when LOCKSTEP_EMULATED_GPU is on.
find_package(CUDAToolkit 12.0 REQUIRED) # its headers
list(APPEND CMAKE_PREFIX_PATH "${PROJECT_SOURCE_DIR}/build/cuda-libraries") # from cmake/cuda.sh
find_package(NCCL 2.27 REQUIRED)
find_package(Python3 REQUIRED COMPONENTS Interpreter)

set(emulated_gpu "${PROJECT_SOURCE_DIR}/tests/emulated_gpu")
set(translated "${PROJECT_BINARY_DIR}/translated")

# lockstep_translate(core/cuda/element.cuh element.cuh): rewrites a source, named from the project's root, as C++.
function(lockstep_translate source target)
  add_custom_command(
    OUTPUT "${translated}/${target}"
    COMMAND Python3::Interpreter "${emulated_gpu}/translate.py" "${PROJECT_SOURCE_DIR}/${source}" "${translated}/${target}"
    DEPENDS "${PROJECT_SOURCE_DIR}/${source}" "${emulated_gpu}/translate.py"
    VERBATIM)
endfunction()

file(GLOB_RECURSE headers CONFIGURE_DEPENDS RELATIVE "${PROJECT_SOURCE_DIR}" core/*.cuh comm/*.cuh models/*.cuh trainer/*.cuh)
foreach(header IN LISTS headers)
  lockstep_translate(${header} ${header})
endforeach()
list(TRANSFORM headers PREPEND "${translated}/")
add_custom_target(lockstep_translated_headers DEPENDS ${headers})

# What sources of the CUDA folders see beside their own.
add_library(lockstep_kernel_compile INTERFACE)
target_include_directories(lockstep_kernel_compile INTERFACE "${translated}" "${emulated_gpu}/include" "${emulated_gpu}")
target_include_directories(lockstep_kernel_compile SYSTEM INTERFACE ${CUDAToolkit_INCLUDE_DIRS})
target_compile_options(lockstep_kernel_compile INTERFACE -include "${emulated_gpu}/kernel.h" -Wno-unknown-pragmas -Wno-unused -Wno-pedantic -Wno-maybe-uninitialized -Wno-uninitialized -Wno-array-bounds -Wno-sign-compare
                                                         -fno-strict-aliasing)

add_library(cuda_headers INTERFACE)
target_include_directories(cuda_headers SYSTEM INTERFACE ${CUDAToolkit_INCLUDE_DIRS})
add_subdirectory(tests/simulated_gpu/runtime)
add_library(lockstep_emulated_gpu STATIC ${emulated_gpu}/block.cpp ${emulated_gpu}/libraries.cpp)
target_link_libraries(lockstep_emulated_gpu PUBLIC simulated_cuda lockstep_kernel_compile lockstep_compile)
add_dependencies(lockstep_emulated_gpu lockstep_translated_headers)
# What programs link in place of CUDA's runtime.
add_library(lockstep_cuda_runtime INTERFACE)
target_include_directories(lockstep_cuda_runtime SYSTEM INTERFACE ${CUDAToolkit_INCLUDE_DIRS})
target_link_libraries(lockstep_cuda_runtime INTERFACE $<LINK_ONLY:lockstep_emulated_gpu>)

# As in LockstepCuda, without what libraries.cpp stands for.
function(lockstep_cuda_folder room folder)
  cmake_parse_arguments(arg "" "" "SOURCES;LINKS" ${ARGN})
  list(FILTER arg_SOURCES EXCLUDE REGEX "(^|/)(product|product_tune|attention_plan|convolution_cudnn|convolution_graph|cudnn_handle|versions)\\.cpp$")
  list(FILTER arg_LINKS EXCLUDE REGEX "^(CUDA|cuDNN)::")
  file(RELATIVE_PATH here "${PROJECT_SOURCE_DIR}" "${CMAKE_CURRENT_SOURCE_DIR}")
  set(sources ${arg_SOURCES})
  list(FILTER sources EXCLUDE REGEX "\\.cu$")
  list(FILTER arg_SOURCES INCLUDE REGEX "\\.cu$")
  foreach(kernel IN LISTS arg_SOURCES)
    cmake_path(SET path NORMALIZE "${here}/${kernel}")
    lockstep_translate(${path} ${path}.cpp)
    list(APPEND sources "${translated}/${path}.cpp")
  endforeach()
  add_library(lockstep_${room}_${folder} OBJECT ${sources})
  add_dependencies(lockstep_${room}_${folder} lockstep_translated_headers)
  target_link_libraries(lockstep_${room}_${folder} PRIVATE lockstep_kernel_compile lockstep_compile spdlog::spdlog ${arg_LINKS})
  target_sources(lockstep_${room} PRIVATE $<TARGET_OBJECTS:lockstep_${room}_${folder}>)
  foreach(library lockstep_cuda_runtime ${arg_LINKS})
    target_link_libraries(lockstep_${room} INTERFACE $<LINK_ONLY:${library}>)
  endforeach()
endfunction()
