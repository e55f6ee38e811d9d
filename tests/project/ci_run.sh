#!/usr/bin/env bash
# .ci/run records only the stages that passed, revokes those that failed, and fails if a due stage cannot run.
# shellcheck source=tests/project/ci_tree.sh disable=SC2016 # the mocks expand their own arguments
source "$(dirname "$0")/ci_tree.sh"
for mock in quickstart.sh cmake/build.sh .ci/{style,install-torch}; do script "$mock"; done
script test.sh 'mkdir -p build/release/Testing/Temporary && cd build/release && touch CMakeCache.txt' \
  'printf " %s.a Passed \n" torch peers compat >tests.log && echo "${OUTPUT:-}" >Testing/Temporary/LastTest.log' 'exit "${CODE:-0}"'
for stage in one two; do script .ci/stage/$stage 'echo "$1 of ${0##*/}"' '[ "$1 ${0##*/}" != "${FAILS:-}" ]'; done
commit

expect 2 "unknown stage 'three'" .ci/run three
FAILS='prepare two' expect 1 'ERROR: two cannot run here' .ci/run one two
due two
FAILS='prepare two' expect 1 'two cannot run here' .ci/run
FAILS='prepare two' expect 0 'NOT RUN, because it is absent: ../shared/compat/programs.sh' .ci/run --without two
due two
OUTPUT='skipped: no compiler' expect 1 'unexpected skip .*no compiler' .ci/run
CODE=8 expect 8 '' .ci/run
expect 0 'check of two' .ci/run
due

.ci/stages record
commit
FAILS='check one' expect 1 'ERROR: one failed' .ci/run one
git checkout -q .ci/passed
due one
FAILS='build two' expect 1 'ERROR: two failed' .ci/run two
rm -r build
due two

script ../shared/compat/programs.sh 'echo broken; exit 1'
expect 1 broken .ci/run
