# A conda compiler has its own C library headers, so it must use the libraries of its environment and not those in /usr.
cmake_path(SET compiler_prefix NORMALIZE "${CMAKE_CXX_COMPILER}/../..")
if(IS_DIRECTORY "${compiler_prefix}conda-meta" AND NOT CMAKE_CROSSCOMPILING)
  string(REGEX REPLACE "/$" "" compiler_prefix "${compiler_prefix}")
  list(APPEND CMAKE_PREFIX_PATH "${compiler_prefix}")
  list(APPEND CMAKE_SYSTEM_IGNORE_PREFIX_PATH / /usr /usr/local)
  set(LOCKSTEP_CONDA_PREFIX "${compiler_prefix}")
endif()
