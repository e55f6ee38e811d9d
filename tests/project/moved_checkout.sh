#!/usr/bin/env bash
# moved_checkout.sh CONFIGURE: a checkout that was configured and then moved configures again by cmake/configure.sh; by cmake alone it does not.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT

mkdir -p "$folder/here/cmake"
cp "$1" "$(dirname "$1")/toolchain.sh" "$folder/here/cmake"
echo 'cmake_minimum_required(VERSION 4.4)
project(tiny LANGUAGES NONE)' >"$folder/here/CMakeLists.txt"
# shellcheck disable=SC2016  # cmake expands it
echo '{"version": 6, "configurePresets": [{"name": "release", "binaryDir": "${sourceDir}/build/release"}]}' >"$folder/here/CMakePresets.json"

"$folder/here/cmake/configure.sh" release >/dev/null
mv "$folder/here" "$folder/there"
cd "$folder/there"
if cmake --preset release >/dev/null 2>&1; then echo "control: cmake takes the cache of another folder by itself"; exit 1; fi
./cmake/configure.sh release >"$folder/log"
grep -q "was configured in $folder/here" "$folder/log"
cmake --build build/release >/dev/null
./cmake/configure.sh release >"$folder/log"
if grep -q "was configured in" "$folder/log"; then echo "a checkout that stayed is configured anew"; exit 1; fi
