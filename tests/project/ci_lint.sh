#!/usr/bin/env bash
# The lint stage passes only if clang-tidy has seen every new line, also of GPU code. Every run checks the files of recent commits.
# mypy does not run without PyTorch.
# shellcheck source=tests/project/ci_tree.sh disable=SC2016 # the mocks expand their own arguments
source "$(dirname "$0")/ci_tree.sh"
cp "$source/.ci/stage/lint" .ci/stage
mkdir -p tests/emulated_gpu build/tidy/{release,cuda,emulated/translated}
touch CMakePresets.json .clang-tidy tests/emulated_gpu/README
for mock in ../bin/{cmake,nvcc} cmake/cuda.sh .ci/install-torch; do script "$mock"; done
script tests/simulated_gpu/run 'echo build/tidy/cuda'
script ../bin/ninja 'echo translated/kernel.cu.cpp: && { echo "#line 1" && cat kernel.cu; } >build/tidy/emulated/translated/kernel.cu.cpp'
# compiles BUILD SOURCE
compiles() { echo "[{\"directory\": \"$PWD\", \"file\": \"$PWD/$2\", \"command\": \"${CXX:-c++} -o a.o -c $2\"}]" >"build/tidy/$1/compile_commands.json"; }
compiles release cpu.cpp
compiles cuda gpu.cpp
compiles emulated build/tidy/emulated/translated/kernel.cu.cpp
seq -f 'int old%g;' 9 >old.cpp
commit
git mv old.cpp cpu.cpp
echo 'int a;' | tee -a cpu.cpp gpu.cpp >kernel.cu
commit

expect 1 'FAILED +lint' .ci/run lint # pip fails
tidy=build/tools/$(grep -o 'clang-tidy==[0-9.]*' .ci/common.sh)/bin/clang-tidy
script "$tidy" 'exit 1'
expect 1 'FAILED +lint' .ci/run lint

script "$tidy" 'echo "$4" >>build/checked' '[ "$1" = --version ] || ! grep -H mistake "$5"'
# checked PATTERN...: the line filters that clang-tidy has received since the last call.
checked() {
  [ "$(grep -c . build/checked)" -eq $# ] || fail "expected $# calls, got: $(cat build/checked)"
  for filter in "$@"; do grep -qF "$filter" build/checked || fail "$filter is not in: $(cat build/checked)"; done
  : >build/checked
}
expect 0 '' .ci/run lint
checked '/cpu.cpp","lines":[[10,10]]' '/gpu.cpp","lines":[[1,1]]' '/kernel.cu.cpp","lines":[[2,2]]'

expect 0 '' .ci/tidy-recent
checked '/cpu.cpp","lines":[[10,10]]'
echo '// a comment' >>cpu.cpp
LOCKSTEP_CI_BASE=HEAD expect 0 '0 files' .ci/tidy-recent
echo 'int mistake;' >>cpu.cpp
LOCKSTEP_CI_BASE=HEAD expect 1 'cpu.cpp:int mistake' .ci/tidy-recent
checked '/cpu.cpp","lines":[[10,10],[12,12]]'
git checkout -q cpu.cpp

echo 'int mistake;' >>kernel.cu
expect 1 'kernel.cu.cpp:int mistake' .ci/run lint
checked /cpu.cpp /gpu.cpp '/kernel.cu.cpp","lines":[[2,3]]'
git checkout -q kernel.cu

printf '%s\n' '#ifdef OTHER' 'int b;' '#endif' 'int c;' >>gpu.cpp
expect 1 'unexpected skip .*no linted build compiles gpu.cpp:3 ' .ci/run lint
checked /cpu.cpp '/gpu.cpp","lines":[[1,1],[5,5]]' '/kernel.cu.cpp"'
git checkout -q gpu.cpp
echo 'int d;' >forgotten.cu
expect 1 'unexpected skip .*no linted build compiles forgotten.cu:1 ' .ci/run lint

script .ci/install-torch
mkdir -p "build/tools/$(grep -o 'mypy==[0-9.]*' .ci/mypy)/bin"
script build/torch/bin/python3 'echo "$*"' '[ "$*" != "${FAILS:-}" ]'
expect 0 '^-m mypy --config-file' .ci/mypy
FAILS='-c import torch' expect 1 'import torch' .ci/mypy
