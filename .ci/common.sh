#!/usr/bin/env bash
# Sourced by the scripts in .ci/stage. It is an input of every stage.
# .ci/run calls a script three times, as `SCRIPT PHASE [PART]`:
#   prepare   installs the tools, and fails if the stage cannot run here
#   build     incremental work that may also run ahead of time, at low priority
#   check     runs the tests
set -euo pipefail
source cmake/mpi_environment.sh
stage=${0##*/}${2:+:$2}
logs=$PWD/build/ci/$stage
mkdir -p "$logs"

# locked NAME COMMAND...: waits for other runs that use NAME. Daemons such as ccache's must not inherit the lock.
locked() { { flock 9 && "${@:2}" 9>&-; } 9>"build/ci/$1.lock"; }

require() { command -v "$1" >/dev/null || { echo "$1 is not installed" >&2 && return 1; }; }

apt_install() {
  local install=(locked apt apt-get install -y -qq --no-install-recommends "$@")
  dpkg -s "$@" &>/dev/null || "${install[@]}" &>/dev/null || { locked apt apt-get update -qq && "${install[@]}"; } >/dev/null
}

# use_tool NAME==VERSION: installs it with pip, and puts it on PATH. Other versions would report other findings.
use_tool() {
  local directory=$PWD/build/tools/$1
  [ -d "$directory/bin" ] || python3 -m pip install -q --root-user-action=ignore --upgrade --target "$directory" "$1"
  export PATH=$directory/bin:$PATH PYTHONPATH=$directory
}

install_torch() { locked torch .ci/install-torch current; }
use_torch() { export PATH=$PWD/build/torch/bin:$PATH; }

# build PRESET [TARGET...] and configure PRESET [OPTION...]
build() { locked "$1" cmake/build.sh "$@"; }
configure() { locked "$1" cmake/configure.sh "$@" >/dev/null; }

# run_tests PRESET [CTEST_OPTION...]: also fails on an unexpected skip. Runs that overlap share CTest's own log, but not this report.
run_tests() {
  rm -f "$logs/$1.xml"
  cmake/run_tests.sh "$@" --output-junit "$logs/$1.xml" --test-output-size-passed 100000000 --test-output-size-failed 100000000
  check_skips "$stage" "$1" "$logs/$1.xml"
}

# check_skips STAGE PRESET LOG...
check_skips() {
  LOCKSTEP_REFERENCE_DATA=$(sed -n 's/^LOCKSTEP_REFERENCE_DATA:[A-Z]*=//p' "build/$2/CMakeCache.txt") .ci/skips.py "$1" "${@:3}"
}

# The commit from which lines and files count as new: the first release, or the oldest commit of a history without it.
first_release() {
  git rev-parse -q --verify 'bb44092475ab016a67a1646ab4e44dd8238c3fb5^{commit}' || git rev-list --max-parents=0 HEAD | tail -1
}
require_history() {
  [ "$(git rev-parse --is-shallow-repository)" = false ] || { echo "a shallow clone cannot show what is new" >&2 && return 1; }
}
