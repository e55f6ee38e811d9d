#!/usr/bin/env bash
# configure.sh PRESET [OPTION...]: `cmake --preset PRESET`, also after the checkout was moved or copied: CMake refuses the cache of another
# folder, so that one is made anew.
set -euo pipefail
cd "$(dirname "$0")/.."
source cmake/toolchain.sh
check_cmake >&2

made_in=$(sed -n 's/^CMAKE_HOME_DIRECTORY:INTERNAL=//p' "build/$1/CMakeCache.txt" 2>/dev/null || true)
fresh=()
if [ -n "$made_in" ] && [ "$(realpath -m "$made_in")" != "$(realpath .)" ]; then
  echo "build/$1 was configured in $made_in: reconfiguring it for this directory"
  fresh=(--fresh)
elif [ ! -d "$conda_prefix" ] && grep -qsF "=$conda_prefix/" "build/$1/CMakeCache.txt"; then
  echo "build/conda was removed: reconfiguring build/$1"
  fresh=(--fresh)
elif nvcc=$(sed -n 's/^CMAKE_CUDA_COMPILER:[A-Z]*=\//\//p' "build/$1/CMakeCache.txt" 2>/dev/null) && [ -n "$nvcc" ] && [ ! -e "$nvcc" ]; then
  echo "$nvcc was removed: reconfiguring build/$1"
  fresh=(--fresh)
fi
# What install-dependencies.sh chose. The request selects among several toolkits.
LOCKSTEP_CUDA=${LOCKSTEP_CUDA:-$(recorded request "$cuda_record")} cuda=
export LOCKSTEP_CUDA
[ "$1" != release ] || cuda=$(recorded option "$cuda_record")
exec cmake "${fresh[@]}" --preset "$1" ${cuda:+"-DLOCKSTEP_CUDA=$cuda"} "${@:2}"
