#!/usr/bin/env bash
# run_gpu_tests.sh [CTEST OPTION...]: `./test.sh --gpu`. Builds the preset `cuda` and runs the tests labelled gpu. If build/cuda is already
# configured, it keeps that configuration and installs nothing, so it works without a network.
set -euo pipefail
cd "$(dirname "$0")/.."

if ! gpus=$(nvidia-smi -L 2>&1) || ! grep '^GPU ' <<<"$gpus"; then
  echo "test.sh: --gpu needs an NVIDIA GPU, but 'nvidia-smi -L' lists none: ${gpus##*: }" >&2
  exit 1
fi

[ -f build/cuda/cmake_install.cmake ] || ./install-dependencies.sh
source cmake/mpi_environment.sh
echo "building the GPU tests"
cmake/build.sh cuda lockstep gpu_tests

# The tests are mostly start-up and kernel launches, so each needs a core. Its ranks hold up to four CUDA contexts of 0.6 GiB each.
jobs=$(nproc)
memory_mib=$(nvidia-smi --query-gpu=memory.total --format=csv,noheader,nounits | grep -m1 -xE '[0-9]+') || memory_mib=16384
for limit in 16 $((memory_mib / 4096 + 1)); do jobs=$((jobs < limit ? jobs : limit)); done
status=0
cmake/run_tests.sh cuda --parallel "$jobs" "$@" || status=$?

# A test may skip itself because it needs several GPUs, or a newer one. The reasons below mean that this machine's GPU was not tested.
untested='no GPU is visible|there is no GPU|cannot use the GPU|no NVIDIA|CUDA_VISIBLE_DEVICES|CUDA error|cudaSetDevice|no cuDNN|lacks torch'
reasons=$(sed -n -e '/: Skipped$/{n;p}' -e '/^skipped: /p' build/cuda/Testing/Temporary/LastTest.log | grep -E "$untested" | sort | uniq -c) || true
if [ -n "$reasons" ]; then
  printf '%s\n' "test.sh: GPU tests were skipped:" "$reasons" >&2
  exit 1
fi
exit "$status"
