#!/usr/bin/env bash
# An unexpected skip fails a CI stage: a CTest test, one GoogleTest, pytest or unittest case, or a part of a script.
# shellcheck source=tests/project/ci_tree.sh disable=SC2016 # the mocks expand their own arguments
source "$(dirname "$0")/ci_tree.sh"
mkdir -p build/mock
echo '{"version": 3, "configurePresets": [{"name": "mock", "binaryDir": "build/mock"}],
       "testPresets": [{"name": "mock", "configurePreset": "mock"}]}' >CMakePresets.json
echo LOCKSTEP_REFERENCE_DATA:STRING=reference >build/mock/CMakeCache.txt
# CTest truncates long output by default.
script suite.sh 'seq 2000; printf "%b\n" "${OUTPUT:-}"; seq 2000; exit "${CODE:-0}"'
printf '%s\n' "add_test(suite $PWD/suite.sh)" 'set_tests_properties(suite PROPERTIES SKIP_RETURN_CODE 77)' >build/mock/CTestTestfile.cmake
script .ci/stage/mock 'source .ci/common.sh' 'run_tests mock'
script logs.sh '.ci/skips.py tests build/mock/Testing/Temporary/LastTest.log build/mock/tests.log'

expect 0 '0 skips' .ci/stage/mock
CODE=77 expect 1 'unexpected skip .* suite: no reason given' .ci/stage/mock
expect 1 'unexpected skip .* suite: no reason given' ./logs.sh
for output in 'a_test.cpp:7: Skipped\nno <tool>' 'SKIPPED [1] test_a.py:7: no <tool>' "test_a ... skipped 'no <tool>'" 'skipped: no <tool>'; do
  OUTPUT=$output expect 1 "unexpected skip .* suite: '?no <tool>" .ci/stage/mock
  expect 1 "unexpected skip .* suite: '?no <tool>" ./logs.sh
done

export OUTPUT='a_test.cpp:7: Skipped\nmissing reference data: x'
CODE=77 expect 0 '1 skips, of which 0' .ci/stage/mock
mkdir reference
expect 1 'unexpected skip .*reference data' .ci/stage/mock

echo 'skipped: python3 lacks torch, numpy or pytest' >log
expect 0 '' .ci/skips.py conda log
expect 1 'unexpected skip' .ci/skips.py tests log
