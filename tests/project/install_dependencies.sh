#!/usr/bin/env bash
# install_dependencies.sh SOURCE: which source of dependencies install-dependencies.sh chooses, and whether it chooses CUDA.
# The package managers, CMake, nvcc and nvidia-smi are mocks.
# shellcheck disable=SC2016  # the mocks expand their own variables
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/{bin,tree/cmake}
cp "$1"/{install-dependencies.sh,environment.yml} "$work/tree"
cp "$1"/cmake/{toolchain,configure,cuda}.sh "$work/tree/cmake"
sed -i "s|/usr/local/cuda|$work/cuda|; s|/usr/bin/g++||" "$work/tree/cmake/cuda.sh" # not this machine's toolkit and compiler
for tool in awk bash cat cp dirname env find grep ln mkdir mktemp mv paste realpath rm sed sort tail touch tr; do ln -s "$(command -v $tool)" "$work/bin"; done
cd "$work/tree"

# mock NAME SCRIPT
mock() { printf '#!/bin/sh\necho "%s $*" >>%s/log\n%s\n' "$1" "$work" "$2" >"$work/bin/$1" && chmod +x "$work/bin/$1"; }
mock_cmake() { mock cmake "[ \$1 != --version ] || { echo cmake version $1; exit; }; $2"; }
fail() { echo "line ${BASH_LINENO[1]}: $1" && cat "$work/log" && exit 1; }
# run STATUS [OPTION...]
variables=()
run() {
  local status=0
  : >"$work/log"
  env -i PATH="$work/bin" "${variables[@]}" ./install-dependencies.sh "${@:2}" </dev/null >>"$work/log" 2>&1 || status=$?
  [ $status = "$1" ] || fail "exit code $status"
}
has() { grep -qE -- "$1" "$work/log" || fail "expected '$1'"; }
lacks() { ! grep -qE -- "$1" "$work/log" || fail "unexpected '$1'"; }

mock id 'echo 1000'
mock c++ 'echo 16'
mock g++ 'echo 16'
mock_cmake 3.9.6 true
run 1
has 'CMake 4.4 or newer is required \(found: 3.9.6\)' && has 'put micromamba, mamba or conda on PATH'
for invalid in --mpi --cuda --other; do run 2 $invalid; done

mock apt-get true
mock sudo 'shift; exec env "$@"'
mock true :
mock conda 'mkdir "$4"; case "$*" in *=99*) exit 1 ;; esac'
mock_cmake 4.4.4 true
run 0
lacks '^(apt-get|sudo|conda)'
run 0 --apt
has '^apt-get .*install .*libstb-dev'

# apt has the libraries, but its compiler is too old.
mock c++ 'echo 12'
run 0
has 'GCC 16 or newer is required \(found: 12\)' && has '^conda create'
rm -r build && mock c++ 'echo 16'

mock_cmake 4.4.0 'echo " Missing dependencies: HDF5."; exit 1'
run 0
has 'Missing dependencies: HDF5' && has '^apt-get .*install' && lacks '^conda'

mock sudo 'exit 1' # needs a password
run 0
has '^conda create .*--override-channels --channel conda-forge gxx>=16 .* mpich$' && lacks '^apt-get|^sudo ([^-]|-[^n])'
mkdir -p build/release/comm/CMakeFiles && touch build/release/{CMakeCache.txt,notes}
run 0
lacks .
run 1 --mpi openmpi=99
run 0
lacks . # the previous environment is back
[ -d build/release/comm/CMakeFiles ]

# mock_nvcc VERSION: prints a script
mock_nvcc() { printf '#!/bin/sh\necho "release %s, V"\n' "$1"; }
mock_nvcc 12.9 >"$work/nvcc12" && mock_nvcc 13.0 >"$work/nvcc13" && chmod +x "$work"/nvcc1?
mock conda 'mkdir -p "$4/bin"; case "$*" in *cuda-nvcc*) cp '"$work"'/nvcc12 "$4/bin/nvcc" ;; esac'
mock_cmake 4.4.4 true
run 0 --mpi openmpi --cuda 12.9
has ' gxx>=14 .* openmpi cuda-version=12.9 .*nccl' && lacks mpich
[ "$(find build/release -type f -o -name CMakeFiles)" = build/release/notes ]
mv "$work/tree" "$work/moved" && cd "$work/moved"
run 0
has '/moved/build/conda .* openmpi cuda-version=12.9'

# configures OPTION: the options that build/release then gets from the scripts.
configures() {
  : >"$work/log"
  env -i PATH="$work/bin" cmake/configure.sh release >/dev/null
  grep -qx -- "cmake --preset release${1:+ $1}" "$work/log" || fail "expected the option '$1'"
}
configures -DLOCKSTEP_CUDA=ON
run 0 --cuda none
configures -DLOCKSTEP_CUDA=OFF

# start VARIABLE=VALUE...: a new checkout.
start() { rm -rf build && variables=("$@"); }
mock_cmake 4.4.4 'echo "-- missing: $MISSING"'
mock python3 'case "$*" in *"${REFUSED:-nothing}"*) exit 1 ;; esac
while [ "$1" != --target ]; do shift; done; mkdir -p "$2/nvidia/cu13/bin" "$2/nvidia/cu13/lib"
case $3 in cuda-toolkit*) cp '"$work"'/nvcc13 "$2/nvidia/cu13/bin/nvcc" ;; *nccl*) touch "$2/nvidia/cu13/lib/libnccl.so.2" ;; esac'

# Without a GPU, nvcc alone changes nothing. A request does, and is kept.
cp "$work/nvcc13" "$work/bin/nvcc"
start && run 0 && configures ''
start LOCKSTEP_CUDA=maybe && run 2
start LOCKSTEP_CUDA=on && run 0
lacks '^(python3|conda)' && configures -DLOCKSTEP_CUDA=ON
variables=() && run 0 && configures -DLOCKSTEP_CUDA=ON

cp "$1/tests/support/mock_gpu/nvidia-smi" "$work/bin"
start LOCKSTEP_CUDA=off && run 0 && configures -DLOCKSTEP_CUDA=OFF
variables=() && run 0 && configures -DLOCKSTEP_CUDA=OFF
start MISSING=NCCL && run 0
has 'nvidia-nccl-cu13' && lacks 'cudnn|cuda-toolkit' && configures -DLOCKSTEP_CUDA=ON
[ -f build/cuda-libraries/lib/libnccl.so ]
start MISSING=cuDNN REFUSED=cudnn && run 0
has 'PyTorch models will run on GPUs' && configures -DLOCKSTEP_CUDA=ON
start MISSING=NCCL REFUSED=nccl && run 0
has 'warning: this machine has a GPU' && configures ''
start MISSING=NCCL REFUSED=nccl LOCKSTEP_CUDA=on && run 1
for too_old in MOCK_CAPABILITY=7.0 MOCK_DRIVER=470.82; do
  start $too_old && run 0
  has 'building for CPUs' && configures ''
done
[ "$(MOCK_CAPABILITY='9.0\n7.0\n10.0\n9.0' PATH=$work/bin cmake/cuda.sh architectures)" = '90;100' ]

# Only a CUDA build accepts GCC 13, so a GPU host that cannot install CUDA needs a newer compiler after all.
mock c++ 'echo 13'
start && run 0
lacks '^conda' && has '^cmake -S cmake/probe .*-DLOCKSTEP_CUDA=true' && configures -DLOCKSTEP_CUDA=ON
start LOCKSTEP_CUDA=off && run 0
has 'GCC 16 or newer is required \(found: 13\)' && has '^conda create .* gxx>=16 '
start MISSING=NCCL REFUSED=nccl && run 0
has 'warning: this machine has a GPU' && has '^conda create .* gxx>=16 ' && configures ''
mock c++ 'echo 12'
start && run 0
has 'GCC 13 or newer is required \(found: 12\)' && has '^conda create'
mock c++ 'echo 16'

# The toolkit must suit the driver. Only conda-forge has nvcc 12.
start MOCK_DRIVER=550.54 && run 0
has '^conda create .*cuda-toolkit .*cuda-version=12.9 cuda-nvcc-impl' && has nvidia-nccl-cu12 && configures -DLOCKSTEP_CUDA=ON
rm "$work/bin/nvcc"
start && run 0
has 'cuda-toolkit\[nvcc.*==13.0' && has nvidia-cudnn-cu13 && lacks '^conda' && configures -DLOCKSTEP_CUDA=ON
start MOCK_DRIVER=550.54 && run 0 --conda
has '^conda create .*build/conda .* mpich cuda-version=12.9 ' && configures -DLOCKSTEP_CUDA=ON

# nvcc gets the newest compiler that it supports.
mock nvcc 'echo "release 13.0, V"; [ "$1" != -ccbin ] || [ "$("$2")" -le 15 ]'
start LOCKSTEP_CUDA=on REFUSED=cuda-toolkit && mock conda 'exit 1' && run 1
has 'set CUDAHOSTCXX'
mock g++-12 'echo 12' && mock g++-14 'echo 14'
start LOCKSTEP_CUDA=on && run 0
lacks '^(python3|conda)'
[ "$(env -i PATH="$work/bin" cmake/cuda.sh host nvcc)" = "$work/bin/g++-14" ]
[ "$(env -i PATH="$work/bin" CUDAHOSTCXX=g++-12 cmake/cuda.sh host nvcc)" = "$work/bin/g++-12" ]
