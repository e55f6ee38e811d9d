#!/usr/bin/env bash
# compilers.sh SOURCE_DIR: every installed compiler builds wide kernels, selects them by the CPU, and computes the same bits.
# Missing compilers and emulators are skipped.
set -euo pipefail
cd "$1"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
checksum=e77a01cd

fail() {
  echo "$*" >&2
  exit 1
}
have() { command -v "$1" >/dev/null || { echo "skipped: $1" && false; }; }

# A direct call of a hot loop compiles, but runs without wide vectors.
direct_calls() {
  local name
  grep -zoP 'LOCKSTEP_HOT_LOOP\s[^(]*\s\K\w+(?=\()' "$1" | while read -rd '' name; do
    [ "$(sed 's,//.*,,' "$1" | grep -cP "(?<!vectorised<|\.)\b$name\b")" = 1 ] || echo "$name"
  done
}
sed 's/vectorised<drop_rows>/drop_rows/' models/ops/cpu/attention_loops.cpp >"$work/control.cpp"
[ "$(direct_calls "$work/control.cpp")" = drop_rows ] || fail "the negative control was not detected"
grep -rl --include='*.cpp' LOCKSTEP_HOT_LOOP core comm data models trainer | while read -r file; do
  names=$(direct_calls "$file")
  [ -z "$names" ] || fail "$file: call through vectorised<>: $names"
done

build() { "$@" -std=c++23 -O3 -ffp-contract=off -fno-math-errno -fno-trapping-math -I. tests/project/compilers.cpp -o "$work/kernels"; }
# expect KERNELS [EMULATOR...]
expect() {
  local found
  found=$("${@:2}" "$work/kernels")
  echo "$compiler ${*:2}: $found"
  [ "$found" = "$1 $checksum" ] || fail "expected: $1 $checksum"
}

[ "$(uname -m)" = x86_64 ] || exit 77
native="SSE2 oneDNN"
if grep -qw avx2 /proc/cpuinfo; then native="AVX2 Winograd"; fi
if grep -qw avx512bw /proc/cpuinfo; then native="AVX-512 Winograd"; fi

for compiler in g++ clang++-22; do
  have "$compiler" || continue
  build "$compiler" -DLOCKSTEP_TARGET_CLONES=1
  expect "$native"
  if have qemu-x86_64; then expect "SSE2 oneDNN" qemu-x86_64 -cpu max,-avx2; fi
  have objdump || continue
  objdump -d "$work/kernels" | awk '/>:$/ { name = $2 } /vmulps/ { print name, $NF }' >"$work/multiplications"
  for wanted in {exponentiate,causal_softmax}.\*{avx2.\*ymm,avx512.\*zmm}; do
    grep -q "$wanted" "$work/multiplications" || fail "$compiler emitted no instruction that matches $wanted"
  done
done

compiler=aarch64-linux-gnu-g++
if have "$compiler" && have qemu-aarch64; then
  build "$compiler" -DLOCKSTEP_TARGET_CLONES=0 -static
  expect "NEON oneDNN" qemu-aarch64
fi
