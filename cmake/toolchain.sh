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

# An older CMake only reports that it cannot parse the presets.
check_cmake() {
  local version
  version=$(cmake --version 2>/dev/null | sed -n '1s/.* version //p') || true
  printf '%s\n' 3.25 "${version:-0}" | sort -CV && return
  echo "CMake 3.25 or newer is required (found: ${version:-none}). Load a cmake module, or run 'pip install cmake'."
  return 1
}
