# Lockstep: MPI-native distributed data-parallel training. One library per top-level directory; links point down only
# (docs/architecture.md has the layers). tests/project/layering.sh checks the includes.
cmake_minimum_required(VERSION 4.4)
project(lockstep VERSION 0.9.0 LANGUAGES C CXX)

if(NOT CMAKE_BUILD_TYPE)
  set(CMAKE_BUILD_TYPE Release CACHE STRING "Build type" FORCE)
endif()

option(LOCKSTEP_TESTS "Build the tests" ON)
# With these off, the compiler checks that each source includes what it uses, and takes several times as long.
option(LOCKSTEP_JOIN_LIBRARY "Unity build of the libraries, with precompiled headers" OFF)
option(LOCKSTEP_JOIN_TESTS "Unity build of the tests, with a precompiled header" OFF)
option(LOCKSTEP_BENCH "Build the all-reduce benchmark beside Gloo" OFF)
set(LOCKSTEP_CUDA OFF CACHE STRING "Build the CUDA backend: ON, OFF, or AUTO to decide and install as pip does")
option(LOCKSTEP_EMULATED_GPU "With LOCKSTEP_CUDA: run its tests on a GPU that the host emulates" OFF)
option(LOCKSTEP_ONEDNN "Build the CPU ops on oneDNN" ON)
option(LOCKSTEP_WERROR "Treat warnings as errors" OFF)
option(LOCKSTEP_COVERAGE "Instrument for gcov" OFF)
option(LOCKSTEP_TIDY "Run clang-tidy during compilation" OFF)
set(LOCKSTEP_SANITIZE "" CACHE STRING "Sanitizer: empty, address (with undefined) or thread")
set(LOCKSTEP_WHEEL_MPI "" CACHE PATH "For packaging/wheel/build.sh: the directory with one MPI prefix per ABI")

list(APPEND CMAKE_MODULE_PATH "${CMAKE_CURRENT_SOURCE_DIR}/cmake")
include(LockstepCompile)       # warnings, sanitizers
include(LockstepDependencies)  # find_package of everything, with a clear message for what is missing
include(LockstepLibrary)       # lockstep_library()
include(LockstepChooseCuda)
if(LOCKSTEP_CUDA AND LOCKSTEP_EMULATED_GPU)
  include(LockstepEmulatedGpu)
elseif(LOCKSTEP_CUDA)
  include(LockstepCuda)
endif()

add_subdirectory(core)
add_subdirectory(comm)
add_subdirectory(data)
add_subdirectory(models)
add_subdirectory(job)
add_subdirectory(trainer)
add_subdirectory(launch)
add_subdirectory(slurm)
add_subdirectory(analysis)
add_subdirectory(cli)
if(NOT LOCKSTEP_WHEEL_MPI)
  add_subdirectory(api)
endif()
add_subdirectory(packaging/wheel)
include(LockstepInstall)  # what is installed and packaged

if(LOCKSTEP_TESTS)
  enable_testing()
  add_subdirectory(tests)
endif()
if(LOCKSTEP_BENCH)
  add_subdirectory(bench)
endif()
