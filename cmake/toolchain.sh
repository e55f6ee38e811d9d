#!/usr/bin/env bash
# To be sourced in the top directory. Selects the environment in build/conda if install-dependencies.sh created one, and the generator.
conda_prefix=$(pwd -P)/build/conda
conda_record=$conda_prefix/lockstep-packages # written last, so an interrupted installation has none
# shellcheck disable=SC2034 # for the scripts that source this one
cuda_record=build/cuda-choice

# recorded KEY FILE: a value in one of these records.
recorded() { [ ! -f "$2" ] || sed -n "s/^$1 //p" "$2"; }

if [ -f "$conda_record" ]; then
  export PATH=$conda_prefix/bin:$PATH CC=$conda_prefix/bin/gcc CXX=$conda_prefix/bin/g++
  # Modules and other environments must not contribute their libraries.
  unset CMAKE_PREFIX_PATH PKG_CONFIG_PATH CPATH C_INCLUDE_PATH CPLUS_INCLUDE_PATH LIBRARY_PATH MPI_HOME MPI_ROOT I_MPI_ROOT HDF5_ROOT HDF5_DIR
fi
if command -v ninja >/dev/null; then
  export CMAKE_GENERATOR=${CMAKE_GENERATOR:-Ninja} # an existing build directory keeps its generator
fi

# require_version NAME OLDEST FOUND ADVICE
require_version() {
  printf '%s\n' "$2" "${3:-0}" | sort -CV && return
  echo "$1 $2 or newer is required (found: ${3:-none}). $4"
  return 1
}

# An older CMake only reports that it cannot parse the presets.
check_cmake() {
  require_version CMake 4.4 "$(cmake --version 2>/dev/null | sed -n '1s/.* version //p')" "Load a cmake module, or run 'pip install cmake'."
}

# check_toolchain IS_CUDA_BUILD: the argument is true or false. The versions are those of LockstepDependencies.cmake.
check_toolchain() {
  local oldest_gcc=16
  if $1; then oldest_gcc=13; fi
  check_cmake && require_version GCC $oldest_gcc "$("${CXX:-c++}" -dumpversion 2>/dev/null)" "Load a gcc module, or set CC and CXX."
}
