#!/usr/bin/env bash
# The results of the long stages, with which `.ci/run --all` and `--release` continue where they stopped. .ci/run sources this file.
# Each line of the record has a Git tree, a stage, its exit status and its seconds. Later lines replace earlier ones.
record_file=${XDG_STATE_HOME:-$HOME/.local/state}/lockstep/ci-record
mkdir -p "${record_file%/*}" && touch "$record_file"

# Prints the Git tree of the files as they are, with uncommitted changes. A copy of the sources without Git has none.
source_tree() { (export GIT_INDEX_FILE=$PWD/build/ci/index.$$ && trap 'rm -f "$GIT_INDEX_FILE"' EXIT && git add -A && git write-tree); }
tree=$(source_tree 2>/dev/null) || tree=unknown-$RANDOM$RANDOM

# record STAGE STATUS SECONDS: a result counts only if the source has not changed during the run.
record() {
  if [ "$(source_tree 2>/dev/null || echo "$tree")" = "$tree" ]; then
    echo "$tree $*" >>"$record_file"
  else
    echo "the result of $1 is not recorded, because the source has changed"
  fi
}

# Prints `change`, which is .ci/run without arguments, and all stages. A line `# parts: A B` divides a stage into STAGE:A and STAGE:B.
every_stage() {
  local file part parts
  echo change
  for file in .ci/stage/*; do
    read -ra parts <<<"$(sed -n 's/^# parts://p' "$file")"
    for part in "${parts[@]:-}"; do echo "${file##*/}${part:+:$part}"; done
  done
}

# shellcheck disable=SC2154 # .ci/run sets `selection`
selected_stages() { if [ "$selection" = --release ]; then awk '/^[a-z]/ { print $1 }' .ci/release-stages; else every_stage; fi; }

# results TREES: prints for each selected stage its last status on this source or one of these trees (- if it has not run), the seconds and the
# tree. The last column is the position of its last result on any source, or 0 unless that was a pass.
results() {
  selected_stages | awk -v trees="$tree ${1//$'\n'/ }" -v record="$record_file" '
    BEGIN {
      while ((getline <record) > 0) {
        if (index(" " trees, " " $1)) found[$2] = $3 " " $4 " " substr($1, 1, 8)
        passed[$2] = $3 == 0 ? ++lines : 0
      }
    }
    { print $1, $1 in found ? found[$1] : "- - -", passed[$1] + 0 }'
}

# open_stages TREES: those that have not passed. The ones that failed last time or have never run come first, then the oldest passes.
open_stages() { results "$@" | sort -snk5,5 | awk '$2 != "0" { print $1 }'; }

print_record() {
  printf '== record in %s\n| Stage | Result | Seconds | Tree |\n|---|---|--:|---|\n' "$record_file"
  results "$@" | awk '{ print "| " $1 " | " ($2 == "0" ? "passed" : $2 == "-" ? "not run" : "FAILED") " | " $3 " | " $4 " |" }'
}
