#!/usr/bin/env bash
# install_dependencies.sh SOURCE: which source of dependencies install-dependencies.sh chooses. The package managers are mocks.
# shellcheck disable=SC2016  # the mocks expand their own variables
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{bin,tree/cmake}
cp "$1"/{install-dependencies.sh,environment.yml} "$work/tree"
cp "$1"/cmake/{toolchain,configure}.sh "$work/tree/cmake"
for tool in bash cat dirname env find grep mkdir mktemp mv rm sed sort tail; do ln -s "$(command -v $tool)" "$work/bin"; done
cd "$work/tree"

# mock NAME SCRIPT
mock() { printf '#!/bin/sh\necho "%s $*" >>%s/log\n%s\n' "$1" "$work" "$2" >"$work/bin/$1" && chmod +x "$work/bin/$1"; }
mock_cmake() { mock cmake "[ \$1 != --version ] || { echo cmake version $1; exit; }; $2"; }
fail() { echo "line ${BASH_LINENO[1]}: $1" && cat "$work/log" && exit 1; }
# run STATUS [OPTION...]
run() {
  local status=0
  : >"$work/log"
  env -i PATH="$work/bin" ./install-dependencies.sh "${@:2}" </dev/null >>"$work/log" 2>&1 || status=$?
  [ $status = "$1" ] || fail "exit code $status"
}
has() { grep -qE -- "$1" "$work/log" || fail "expected '$1'"; }
lacks() { ! grep -qE -- "$1" "$work/log" || fail "unexpected '$1'"; }

mock id 'echo 1000'
mock_cmake 3.9.6 true
run 1
has 'CMake 3.25 or newer is required \(found: 3.9.6\)' && has 'put micromamba, mamba or conda on PATH'
for invalid in --mpi --cuda --other; do run 2 $invalid; done

mock apt-get true
mock sudo 'shift; exec env "$@"'
mock true :
mock conda 'mkdir "$4"; case "$*" in *=99*) exit 1 ;; esac'
mock_cmake 4.0.1 true
run 0
lacks '^(apt-get|sudo|conda)'
run 0 --apt
has '^apt-get .*install .*libstb-dev'

mock_cmake 3.25.0 'echo " Missing dependencies: HDF5."; exit 1'
run 0
has 'Missing dependencies: HDF5' && has '^apt-get .*install' && lacks '^conda'

mock sudo 'exit 1' # needs a password
run 0
has '^conda create .*--override-channels --channel conda-forge gxx .* mpich$' && lacks '^apt-get|^sudo ([^-]|-[^n])'
mkdir -p build/release/comm/CMakeFiles && touch build/release/{CMakeCache.txt,notes}
run 0
lacks .
run 1 --mpi openmpi=99
run 0
lacks . # the previous environment is back
[ -d build/release/comm/CMakeFiles ]

run 0 --mpi openmpi --cuda 12.9
has ' openmpi cuda-version=12.9 .*nccl' && lacks mpich
[ "$(find build/release -type f -o -name CMakeFiles)" = build/release/notes ]
mv "$work/tree" "$work/moved" && cd "$work/moved"
run 0
has '/moved/build/conda .* openmpi cuda-version=12.9'
