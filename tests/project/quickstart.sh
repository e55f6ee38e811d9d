#!/usr/bin/env bash
# quickstart.sh SOURCE: the ranks and the device that ./quickstart.sh trains on. The build, the program and nvidia-smi are mocks.
# shellcheck disable=SC2016  # the mocks expand their own variables
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir -p cmake build/release
cp "$1/quickstart.sh" . && cp "$1/cmake/mpi_environment.sh" cmake
mock() { printf '#!/bin/sh\n%s\n' "$2" >"$1" && chmod +x "$1"; }
mock install-dependencies.sh true
mock cmake/build.sh true
mock build/release/lockstep '[ "$1" = --version ] || exec echo "ran $*"
printf "  CUDA      %s\n  cuDNN     %s\n" "${CUDA:-13.0}" "${CUDNN:-9.19}"'
mock build/release/mpirun false
mock build/release/nvidia-smi 'seq -f "GPU %g: NVIDIA H200" "$GPUS"'

# trains RANKS OPTIONS VARIABLE=VALUE...
trains() {
  env -u CUDA_VISIBLE_DEVICES "${@:3}" ./quickstart.sh >log
  grep -qx "ran train .* -n $1 --run-dir [^ ]*$2" log || { echo "line ${BASH_LINENO[0]}" && cat log && exit 1; }
}
trains 2 '' GPUS=1 CUDA=no
trains 2 '' GPUS=0
trains 1 '' GPUS=1
trains 2 '' GPUS=8
trains 1 '' GPUS=8 CUDA_VISIBLE_DEVICES=3
trains 2 '' GPUS=1 CUDA_VISIBLE_DEVICES=
trains 2 ' --set device=cpu' GPUS=1 CUDNN=no
