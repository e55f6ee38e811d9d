#!/usr/bin/env bash
# build.sh PRESET [TARGET...]: configures and builds. Prints progress on a terminal, otherwise only warnings and errors.
set -euo pipefail
cd "$(dirname "$0")/.."
source cmake/toolchain.sh

output=$(cmake/configure.sh "$1" 2>&1) || { echo "$output"; exit 1; }
build=(cmake --build --preset "$1" --parallel "$(nproc)")
[ $# -eq 1 ] || build+=(--target "${@:2}")
[ ! -t 1 ] || exec "${build[@]}"
"${build[@]}" | sed -E '/^(\[[0-9]+\/[0-9]+\] |\[ *[0-9]+%\] |ninja: no work)/d'
