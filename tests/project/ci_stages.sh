#!/usr/bin/env bash
# A long CI stage is due when anything that it links has changed, and only then.
# shellcheck source=tests/project/ci_tree.sh
source "$(dirname "$0")/ci_tree.sh"
pass() { for stage in "$@"; do .ci/stages passed "$stage" "$(.ci/stages fingerprint "$stage")"; done; }
# change PATH STAGE...: the stages that become due.
change() {
  mkdir -p "$(dirname "$1")" && echo '# new' >>"$1"
  due "${@:2}"
  git checkout -q . && git clean -fdq
}

mkdir -p low/gpu high other python
printf 'add_subdirectory(%s)\n' low high other >CMakeLists.txt
printf '%s\n' 'lockstep_library(low)' 'if(LOCKSTEP_CUDA)' '  add_subdirectory(gpu)' 'endif()' >low/CMakeLists.txt
echo 'lockstep_library(high LINKS lockstep::low)' >high/CMakeLists.txt
echo '#include "other/a.h"' >high/a.cpp
touch low/gpu/CMakeLists.txt low/a.cpp other/{CMakeLists.txt,a.h} python/a.py
script .ci/stage/env '# contains: MPI_Init'
script .ci/stage/gpu '# links: high/' '# options: LOCKSTEP_CUDA'
script .ci/stage/py '# reads: python/' '# versions: library'
script .ci/stage/unit '# parts: low high' '# links: {part}/'
commit
due env gpu py unit:low unit:high
pass env gpu py unit:low unit:high
.ci/stages record
commit
git clone -q . ../clone
cd ../clone
due

change low/a.cpp gpu unit:low unit:high
change high/a.cpp gpu unit:high
change low/gpu/a.cu gpu
change other/a.h gpu unit:high
change other/b.h
change python/b.py py
change cmake/a.cmake gpu unit:low unit:high
change unknown/a.cpp gpu py unit:low unit:high
change .ci/stage/py py
change .ci/common.sh env gpu py unit:low unit:high
mkdir docs && touch docs/a.svg low/README.md && echo >>.ci/run
change .ci/passed
echo 'MPI_Init();' >>other/b.cpp
change other/b.cpp env
rm low/a.cpp
change other/b.h gpu unit:low unit:high

echo 2.0 >../version
expect 0 'py is due: it has not run with library=2.0' .ci/stages status
: >../version # not installed yet, like PyTorch in a fresh clone
due

before=$(.ci/stages fingerprint py)
echo >>python/a.py
expect 1 'inputs changed while it ran' .ci/stages passed py "$before"
pass py
expect 1 'commit python/a.py first' .ci/stages record

# The real stages and link graph.
mkdir ../real && cd ../real && git init -q
(cd "$source" && tar -c --exclude=./{build,runs,.git} .) | tar -x
set -f
while read -r stage paths; do
  .ci/stages inputs "$stage" >../inputs
  for path in $paths; do
    if [[ $path == -* ]]; then ! grep -q "^${path#-}" ../inputs; else grep -q "^$path" ../inputs; fi || fail "$stage: $path"
  done
done <<'END'
cuda trainer/sync/hybrid trainer/optim/muon comm/exchange comm/message/ models/ops/cuda/ tests/trainer/cuda/ -python/
slurm comm/diagnosis/pmix_keeper trainer/files/ python/ -models/.*[.]cu$ -docs/ -.ci/run
tsan:trainer comm/collectives comm/mailbox -cli/
chaos comm/collectives comm/mailbox
asan:data tests/data/import/ core/ -trainer/
packages docs/reference/run-files.md -docs/guides
asan:api api/ include/ trainer/
conda cmake/ core/system/launcher comm/transport/mpi_world -models/
END
