#!/usr/bin/env bash
# local_names.sh ROOT: in a unity build, a name in one source's anonymous namespace is visible to the sources after it, and may silently win
# overload resolution there. Fails if another source of the library uses such a name and has its own or a header's meaning for it.
# Relies on the formatter: declarations at namespace scope start in column 1.
set -euo pipefail
cd "$1"

# shellcheck disable=SC2016  # the quoted text is an awk program
find core comm data models job trainer launch slurm analysis cli api \( -name cuda -o -name nccl -o -name peer \) -prune -o \( -name '*.h' -o -name '*.cpp' \) -print |
  LC_ALL=C sort | xargs awk '
  FNR == 1 { library = FILENAME; sub(/\/.*/, "", library); anonymous = 0 }
  /^namespace lockstep.*\{/ { space[FILENAME] = library " " $2 }
  /^namespace \{/ { anonymous = 1 }
  /^\}  \/\/ namespace$/ { anonymous = 0 }
  /^[a-zA-Z[]/ && !/^(template|static_assert|using|namespace)/ && match($0, / ([a-z][a-z0-9_]*\(|k[A-Z][A-Za-z0-9_]*[ {[])/) {
    name = substr($0, RSTART + 1, RLENGTH - 2)
    if (anonymous) local[FILENAME, name] = 1
    if (FILENAME ~ /\.h$/) declared[space[FILENAME] " " name] = 1
  }
  FILENAME ~ /\.cpp$/ {
    line = " " $0
    sub(/\/\/.*/, "", line)
    while (match(line, /[^A-Za-z0-9_.:>]([a-z][a-z0-9_]*\(|k[A-Z][A-Za-z0-9_]*.)/)) {
      name = substr(line, RSTART + 1, RLENGTH - 2)
      if (!seen[FILENAME, name]++) users[name] = users[name] " " FILENAME
      line = substr(line, RSTART + RLENGTH - 1)
    }
  }
  END {
    for (key in local) {
      split(key, parts, SUBSEP)
      file = parts[1]; name = parts[2]
      in_header = ("core lockstep " name) in declared || (space[file] " " name) in declared
      for (i = split(users[name], others, " "); i > 0; --i) {
        other = others[i]
        if (other == file || index(space[other] "::", space[file] "::") != 1) continue
        if (!in_header && !(space[other] == space[file] && (other, name) in local)) continue
        print file ": rename " name ", which has another meaning in " other
        failed = 1
        break
      }
    }
    exit failed
  }' | LC_ALL=C sort
