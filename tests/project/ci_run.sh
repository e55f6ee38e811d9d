#!/usr/bin/env bash
# .ci/run fails if any of its checks or stages fails, and runs the stages only on request.
# shellcheck source=tests/project/ci_tree.sh disable=SC2016 # the mocks expand their own arguments
source "$(dirname "$0")/ci_tree.sh"
checks=(quickstart.sh cmake/build.sh .ci/{style,install-torch,manual,mypy,tidy-recent,oldest-gcc})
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

# expect_stages 'STAGE...' STATUS COMMAND...: the command runs exactly these stages, in this order.
expect_stages() {
  expect "$2" '== record' "${@:3}"
  [ "$(sed -nE 's/^== (style|one|two)/\1/p' "$work/output" | xargs)" = "$1" ] || { cat "$work/output" && fail "expected: $1"; }
}
rm "$XDG_STATE_HOME/lockstep/ci-record"
echo '# parts: a b' >>.ci/stage/one
FAILS=two expect_stages 'style one:a one:b two' 1 .ci/run --all
FAILS=two expect 1 '^\| two \| FAILED' .ci/run --all
expect_stages two 0 .ci/run --all
commit
expect_stages '' 0 .ci/run --all
touch fix
expect_stages '' 0 .ci/run --all --since HEAD
FAILS=two expect 1 FAILED .ci/run two
commit && touch second_fix
expect_stages two 0 .ci/run --all --since HEAD~
commit && touch third_fix
expect_stages '' 0 .ci/run --all --since HEAD~2
FAILS=one expect 1 FAILED .ci/run one:b
FAILS=one expect_stages one:b 1 .ci/run --all --since HEAD~2
CODE=8 expect_stages 'one:b style one:a two' 1 .ci/run --all
expect 0 'ok +\./test\.sh' .ci/run change
expect_stages '' 0 .ci/run --all
printf '%s\n' '# a comment' 'two  # a reason' '     # continued' one:a:b >.ci/release-stages
FAILS=two expect_stages 'one:a:b two' 1 .ci/run --release
expect_stages two 0 .ci/run --release
expect 0 '^\| one:a:b \| passed' .ci/run --release
script .ci/stage/two 'date +%N >generated'
expect 0 'two is not recorded' .ci/run two
script .ci/stage/torch 'echo "ran torch ($*)"'
expect 0 'ran torch \(2\.1\)' .ci/run torch-old

stages=$(cd "$source/.ci/stage" && LC_ALL=C && echo *)
grep -qF "stage: [${stages// /, }]" "$source/.github/workflows/nightly.yml" || fail "nightly.yml must list these stages: $stages"
for each in $(sed -nE 's/^([a-z0-9-]+).*/\1/p' "$source/.ci/release-stages" | xargs); do
  [ -x "$source/.ci/stage/$each" ] || fail ".ci/release-stages has the unknown stage $each"
done
