#!/usr/bin/env bash
# search_paths.sh DIRECTORY: no program or library of a build or a prefix searches the working directory for libraries, as an empty or a
# relative entry of its RPATH would make it do.
set -euo pipefail
command -v readelf >/dev/null || { echo "skipped: readelf is not installed" && exit 77; }

# is_safe RPATH: each entry is absolute, or begins with $ORIGIN.
is_safe() { ! tr : '\n' <<<"$1" | grep -qvE '^(/|[$]ORIGIN(/|$))'; }
for unsafe in '' /lib: /lib::/usr/lib :/lib lib /lib:.; do
  if is_safe "$unsafe"; then echo "the check accepts '$unsafe'" && exit 1; fi
done

status=0 checked=0
while IFS= read -rd '' file; do
  dynamic=$(readelf --dynamic "$file" 2>/dev/null) || continue
  checked=$((checked + 1))
  while IFS= read -r path; do
    is_safe "$path" || { echo "$file searches the working directory: $path" && status=1; }
  done < <(sed -nE 's/.*\(R(UN)?PATH\).*\[(.*)\]$/\2/p' <<<"$dynamic")
done < <(find "$1" -type f \( -perm -u+x -o -name '*.so*' \) -not -path '*/CMakeFiles/*' -print0)
echo "checked $checked programs and libraries"
[ $checked -gt 0 ] || status=1
exit $status
