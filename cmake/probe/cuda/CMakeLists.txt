# Prints the libraries that a build with CMAKE_CUDA_COMPILER would lack. Used by cmake/cuda.sh.
cmake_minimum_required(VERSION 4.4)
project(lockstep_cuda_probe LANGUAGES CXX)

list(APPEND CMAKE_MODULE_PATH "${PROJECT_SOURCE_DIR}/../..")
include(LockstepCondaPrefix)
include(LockstepCudaToolkit)
foreach(package NCCL cuDNN cuDNNFrontend)
  if(NOT ${package}_FOUND)
    string(APPEND missing " ${package}")
  endif()
endforeach()
message(STATUS "missing:${missing}")
