#!/usr/bin/env bash
# gpu_test_command.sh SOURCE: `./test.sh --gpu` with a mock nvidia-smi, on a project whose only GPU test prints $OUTPUT and exits with $CODE.
# shellcheck disable=SC2016  # the mocks and CMake expand their own variables
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir bin cmake
cp "$1"/{test.sh,CMakePresets.json} .
cp "$1"/cmake/*.sh cmake
printf '#!/bin/sh\necho installing\n' >install-dependencies.sh
printf '#!/bin/sh\necho "$GPUS"\n' >bin/nvidia-smi
printf '#!/bin/sh\nprintf "$OUTPUT\\n"; exit $CODE\n' >bin/gpu_test
chmod +x install-dependencies.sh bin/*
echo 'cmake_minimum_required(VERSION 4.4)
project(tiny LANGUAGES NONE)
add_custom_target(lockstep)
add_custom_target(gpu_tests)
enable_testing()
add_test(NAME on_cpu COMMAND false)
add_test(NAME on_gpu COMMAND ${PROJECT_SOURCE_DIR}/bin/gpu_test)
set_tests_properties(on_gpu PROPERTIES LABELS gpu SKIP_RETURN_CODE 77)' >CMakeLists.txt

# run STATUS PATTERN [VARIABLE=VALUE...]
run() {
  local status=0
  env PATH="$work/bin:$PATH" GPUS='GPU 0: NVIDIA H200' CODE=0 "${@:3}" ./test.sh --gpu >log 2>&1 || status=$?
  if [ $status != "$1" ] || ! grep -q "$2" log; then echo "line ${BASH_LINENO[0]}: exit code $status" && cat log && exit 1; fi
}

run 1 'needs an NVIDIA GPU' GPUS='No devices found.'
run 0 installing
run 0 '100% tests passed.* out of 1'
if grep installing log; then echo "a configured build must not need a network" && exit 1; fi
run 8 'on_gpu (Failed)' CODE=1
run 1 'PyTorch cannot use the GPU' CODE=77 OUTPUT='skipped: PyTorch cannot use the GPU'
run 1 'were skipped' OUTPUT='peer_test.cpp:47: Skipped\nno GPU is visible'
run 0 '100% tests passed' OUTPUT='transport_test.cpp:17: Skipped\nNCCL needs a GPU a rank, but there are 1'
