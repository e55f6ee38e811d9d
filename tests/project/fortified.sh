#!/usr/bin/env bash
# fortified.sh COMPILER SOURCE OPTIONS...: the replacements of C functions compile although the system asks for _FORTIFY_SOURCE.
set -euo pipefail
compiler=$1 source=$2
read -ra options <<<"${*:3}" # newer CMake also passes empty ones
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# The rule that `gcc -dumpspecs` prints on Ubuntu 24.04. It follows all options for the preprocessor, and does not see those in -Wp.
printf '*cc1plus:\n+ %s\n' '%{!O0:%{O*:%{!D_FORTIFY_SOURCE=*:%{!U_FORTIFY_SOURCE:-D_FORTIFY_SOURCE=3}}}}' >"$work/ubuntu"

compile() { "$compiler" -std=c++23 -I"$source" "$@" -S -o /dev/null "$source/analysis/check/redirect/files.cpp"; }
for default in -specs="$work/ubuntu" -Wp,-D_FORTIFY_SOURCE=3 -D_FORTIFY_SOURCE=2; do # Ubuntu, Fedora, conda-forge
  compile "$default" "${options[@]}"
  if compile "$default" -O2 -D__NO_INLINE__ 2>/dev/null; then echo "the negative control with $default compiled" >&2 && exit 1; fi
done
