#!/usr/bin/env bash
# emulate.sh COMMAND...: runs the command in namespaces in which aarch64 programs start under qemu-user, also as the children of
# other programs and after chroot. The rest of the system is not affected. Needs root, qemu-user-static and Linux 6.7.
set -euo pipefail
[ "$(uname -m)" != aarch64 ] || exec "$@"

case $1 in
  --await-map) # only a process outside the namespace can map more than one user
    until grep -q . /proc/self/gid_map; do sleep 0.1; done
    exec unshare --mount "$0" --register "${@:2}"
    ;;
  --register) # the pattern is the ELF header up to the machine type
    mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
    printf ':aarch64:M::%s:%s:%s:FP' '\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00' \
      '\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff' "$(command -v qemu-aarch64-static)" \
      >/proc/sys/fs/binfmt_misc/register
    exec "${@:2}"
    ;;
esac

outside=$(readlink /proc/$$/ns/user)
{
  while [ "$(readlink /proc/$$/ns/user)" = "$outside" ]; do sleep 0.1; done
  for map in uid_map gid_map; do echo "0 0 65536" >/proc/$$/$map; done
} &
# The default CPU has pointer authentication, which is slow to emulate.
QEMU_CPU=${QEMU_CPU:-neoverse-n1} exec unshare --user "$0" --await-map "$@"
