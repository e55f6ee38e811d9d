#!/usr/bin/env bash
# ci_stages.sh STAGES: a long CI stage is skipped only while nothing that it covers has changed since it passed.
set -euo pipefail
command -v git >/dev/null || exit 77
tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
mkdir -p "$tree"/{.ci,data,docs,core,new}
cp "$1" "$tree/.ci/stages"
cd "$tree"
commit() { git add -A && git -c user.name=test -c user.email= -c commit.gpgsign=false commit -qm change; }
# expect STAGES REASON
expect() { [ "$(.ci/stages due | xargs)" = "$1" ] || { echo "$2: expected '$1', got '$(.ci/stages due | xargs)'" && exit 1; }; }
pass_all() { .ci/stages list | xargs -n1 .ci/stages passed; }
all=$(.ci/stages list | xargs)

git init -q
echo build >.gitignore
echo text >data/a.cpp
commit
expect "$all" "no record"
pass_all
.ci/stages record
rm -r build
touch docs/page.md
commit
expect "" "committed records and a change to the docs"

while read -r path stages; do
  mkdir -p "$(dirname "$path")" && touch "$path"
  expect "$stages" "untracked $path"
  rm "$path"
done <<END
python/lockstep/a.py packages slurm torch-old
include/lockstep/a.h asan:trainer tsan:trainer packages slurm torch-old
cli/dispatch.cpp packages slurm chaos
cli/scale/a.cpp slurm chaos
tests/torch/a.py torch-old
examples/cpp/a.cpp packages
examples/lora/a.py
environment.yml conda
cmake/a.cmake $all
END

git mv data/a.cpp docs/
pass_all
expect "asan:data tsan:data" "a run with uncommitted changes"
commit
expect "asan:data tsan:data" "a file was moved away"
.ci/stages passed asan:data
expect "tsan:data" "one stage passed"

for path in core/a.h new/a.cpp; do
  touch $path
  expect "${all% conda}" "untracked $path"
  rm $path
done
rm -r build
sed -i 's/ ......../ 00000000/' .ci/passed
expect "$all" "unknown commits"
