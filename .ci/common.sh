#!/usr/bin/env bash
# Sourced by the scripts in .ci, which run in the top directory of the checkout.
set -euo pipefail
source cmake/mpi_environment.sh
stage=${0##*/}
logs=$PWD/build/ci/$stage
mkdir -p "$logs"

# Without cached bytecode, every test process would compile PyTorch's modules again.
unset PYTHONDONTWRITEBYTECODE
export PYTHONPYCACHEPREFIX=${PYTHONPYCACHEPREFIX:-$PWD/build/pycache}

# locked NAME COMMAND...: waits for other runs that use NAME. Daemons such as ccache's must not inherit the lock.
locked() { { flock 9 && "${@:2}" 9>&-; } 9>"build/ci/$1.lock"; }

require() { command -v "$1" >/dev/null || { echo "$1 is not installed" >&2 && return 1; }; }

apt_install() {
  local apt=(locked apt apt-get -qq)
  local install=(install -y --no-install-recommends "$@")
  [ "$(id -u)" -eq 0 ] || apt=(locked apt sudo -n apt-get -qq)
  dpkg -s "$@" &>/dev/null || "${apt[@]}" "${install[@]}" &>/dev/null || { "${apt[@]}" update && "${apt[@]}" "${install[@]}"; } >/dev/null
}

# use_tool NAME==VERSION: installs it with pip, and puts it on PATH. Other versions would report other findings.
use_tool() {
  local directory=$PWD/build/tools/$1
  [ -d "$directory/bin" ] || python3 -m pip install -q --root-user-action=ignore --upgrade --target "$directory" "$1"
  export PATH=$directory/bin:$PATH PYTHONPATH=$directory
}

# Installs PyTorch if necessary, and puts its Python on PATH.
use_torch() {
  python3 -c 'import ensurepip' 2>/dev/null || apt_install python3-venv
  locked torch .ci/install-torch current
  export PATH=$PWD/build/torch/bin:$PATH
}

# build PRESET [TARGET...] and configure PRESET [OPTION...]
build() { locked "$1" cmake/build.sh "$@"; }
configure() { locked "$1" cmake/configure.sh "$@" >/dev/null; }

# No kernel of this build runs, so nvcc need not optimise it.
configure_cuda() {
  local flags=
  if [[ $("$(cmake/cuda.sh nvcc)" --help) == *--Ofast-compile* ]]; then flags=--Ofast-compile=max; fi
  configure cuda -DCMAKE_CUDA_ARCHITECTURES="75-virtual;90" -DCMAKE_CUDA_FLAGS="$flags"
}

# run_tests PRESET [CTEST_OPTION...]: also fails on an unexpected skip. Runs that overlap share CTest's own log, but not this report.
run_tests() {
  rm -f "$logs/$1.xml"
  cmake/run_tests.sh "$@" --output-junit "$logs/$1.xml" --test-output-size-passed 100000000 --test-output-size-failed 100000000
  check_skips "$stage" "$1" "$logs/$1.xml"
}

# run_sanitized PRESET TARGET [DIR]: `others` stands for all directories except comm and trainer.
run_sanitized() {
  configure "$1" -DLOCKSTEP_WERROR=ON
  if [ "${3:-}" = others ]; then
    build "$1" "$2"
    run_tests "$1" -E '^(comm|trainer)'
  else
    build "$1" "$2${3:+_$3}"
    run_tests "$1" -R "^${3:-}"
  fi
}

# check_skips STAGE PRESET LOG...
check_skips() {
  LOCKSTEP_REFERENCE_DATA=$(sed -n 's/^LOCKSTEP_REFERENCE_DATA:[A-Z]*=//p' "build/$2/CMakeCache.txt") .ci/skips.py "$1" "${@:3}"
}

# The commit from which lines and files count as new: the first release, or the oldest commit of a history without it.
first_release() {
  git rev-parse -q --verify 'bb44092475ab016a67a1646ab4e44dd8238c3fb5^{commit}' || git rev-list --max-parents=0 HEAD | tail -1
}
# The commit after which changes count as recent.
recent_base() { echo "${LOCKSTEP_CI_BASE:-$(git rev-list --first-parent --max-count=51 HEAD | tail -1)}"; }
require_history() {
  [ "$(git rev-parse --is-shallow-repository)" = false ] || { echo "a shallow clone cannot show what is new" >&2 && return 1; }
}

# Installs clang-tidy and what the CPU build needs with every option, and configures that build in build/tidy/release.
prepare_tidy() {
  require_history
  use_tool clang-tidy==23.1.8
  clang-tidy --version >/dev/null
  cmake -B build/tidy/release --preset release -DLOCKSTEP_BENCH=ON >/dev/null
}
