#!/usr/bin/env bash
# .ci/run fails if any of its checks or stages fails, and runs the stages only on request.
# shellcheck source=tests/project/ci_tree.sh disable=SC2016 # the mocks expand their own arguments
source "$(dirname "$0")/ci_tree.sh"
checks=(quickstart.sh cmake/build.sh .ci/{style,install-torch,manual,mypy,tidy-recent})
for mock in "${checks[@]}" .ci/stage/{one,two}; do script "$mock" 'echo "ran ${0##*/} ($*)"' '[ "${0##*/}" != "${FAILS:-}" ]'; done
script test.sh 'mkdir -p build/release/Testing/Temporary && cd build/release && touch CMakeCache.txt' \
  'printf " %s.a Passed \n" ${RAN:-torch.loop torch.train torch.run peers compat} >tests.log' \
  'echo "${OUTPUT:-}" >Testing/Temporary/LastTest.log' 'exit "${CODE:-0}"'

FAILS=one expect 0 'ok +\./test\.sh' .ci/run
for check in "${checks[@]}"; do FAILS=${check##*/} expect 1 FAILED .ci/run; done
CODE=8 expect 1 'FAILED +\./test\.sh' .ci/run
OUTPUT='skipped: no compiler' expect 1 'unexpected skip .*no compiler' .ci/run
RAN='torch.loop torch.train peers compat' expect 1 'no torch.run test has run' .ci/run

expect 2 "unknown stage 'three'" .ci/run one three
CODE=8 expect 0 'ran one \(comm\)' .ci/run one:comm
FAILS=one expect 1 'ok +two' .ci/run one two
FAILS=two expect 1 'FAILED +two' .ci/run --all
CODE=8 expect 1 'ok +two' .ci/run --all
script .ci/stage/torch 'echo "ran torch ($*)"'
expect 0 'ran torch \(2\.1\)' .ci/run torch-old

stages=$(cd "$source/.ci/stage" && LC_ALL=C && echo *)
grep -qF "stage: [${stages// /, }]" "$source/.github/workflows/nightly.yml" || fail "nightly.yml must list these stages: $stages"
