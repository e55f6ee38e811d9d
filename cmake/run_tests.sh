#!/usr/bin/env bash
# run_tests.sh PRESET [CTEST OPTION...]: runs CTest, and prints the failures and a summary. The full output goes to build/PRESET/tests.log.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
source cmake/toolchain.sh
log=build/$1/tests.log cases=build/$1/Testing/Temporary/LastTest.log

# Some tests use fixed file names, which another user of a login node may own in /tmp.
TEST_TMPDIR=$(mktemp -d)/ || exit
export TEST_TMPDIR
trap 'rm -rf "$TEST_TMPDIR"' EXIT

rm -f "$cases"
# One more job than cores, because some tests wait for deadlines.
ctest --parallel $(($(nproc) + 1)) --preset "$@" 2>&1 | tee "$log" | while IFS= read -r line; do
  if [[ $line =~ ^\ *([0-9]+/[0-9]+)\ Test\ .*(\ Passed|\*Skipped)\  ]]; then
    [ ! -t 1 ] || printf '%s\r' "${BASH_REMATCH[1]}"
  elif ! [[ $line =~ ^\ +Start\ +[0-9]+:|^\[(\ RUN|\ +OK|-+\]|=+\])|sec\*proc|^Label\ Time|^Running\ main|^$ ]]; then
    printf '%s\n' "$line"
  fi
done
status=${PIPESTATUS[0]}
[ ! -f "$cases" ] || awk -v file="$log" '/^\[ +[A-Z]+ +\] .* ms\)$/ { ++n[$2] }
  END { printf "GoogleTest cases: %d passed, %d failed, %d skipped. Log: %s\n", n["OK"], n["FAILED"], n["SKIPPED"], file }' "$cases"
exit "$status"
