#!/usr/bin/env bash
# histories_by_size.sh COMMAND...: the negative control of histories.py. The command must fail if a file's hash is only its size.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
echo 'unsigned long lzma_crc64(void) { return 0; }' | cc -shared -fPIC -x c -o "$work/constant.so" -
status=0
LD_PRELOAD=$work/constant.so "$@" >"$work/log" 2>&1 || status=$?
[ $status != 77 ] || exit 77
grep -B1 '^FAILED: seed' "$work/log"
