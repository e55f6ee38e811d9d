#!/usr/bin/env bash
# fresh_system.sh SUITE [FOLDER]: tries the README's ./quickstart.sh and ./test.sh on a bare system; run it before a release.
#
#   SUITE    bookworm or trixie (Debian 12, 13), or noble (Ubuntu 24.04)
#   FOLDER   an empty or new folder for the system, left there for a look; without it a temporary one is removed
#
# debootstrap makes the system from the mirror that apt uses here, or from $MIRROR. It gets a clone of HEAD: commit first. Needs root,
# micromamba, 6 GB of disk and, without a compiler cache, the time of a full build. $CCACHE_DIR, when set, is lent to the system. Every mount and
# process lives in namespaces of its own: nothing is left when this script ends or is stopped.
set -euo pipefail

fail() { echo "fresh_system.sh: $1" >&2; exit "${2:-1}"; }

suite=${1:-}
case $suite in
  bookworm | trixie) origin=Debian components=main ;;
  noble) origin=Ubuntu components=main,universe ;;
  *) fail "give bookworm, trixie or noble; see the head of $0" 2 ;;
esac
[ "$(id -u)" -eq 0 ] || fail "only root can make a system and enter it" 2
command -v debootstrap >/dev/null || fail "debootstrap is not installed: apt-get install debootstrap" 2
mirror=${MIRROR:-$(apt-get indextargets --format "\$(ORIGIN) \$(REPO_URI)" 'Created-By: Packages' | sed -n "s/^$origin //p" | head -1)}
# 77 is what ctest takes as "skipped".
[ -n "$mirror" ] || fail "skipped: apt has no mirror of $origin here; name one by MIRROR=URL" 77

if [ $# -gt 1 ]; then
  root=$2
  mkdir -p "$root"
  [ -z "$(ls -A "$root")" ] || fail "'$root' is not empty" 2
  root=$(realpath "$root")
else
  root=$(mktemp -d)
  scratch=$root
fi
running=
trap '[ -z "$running" ] || kill -KILL "$running" 2>/dev/null; rm -rf --one-file-system "${scratch:-}"' EXIT
trap 'exit 130' HUP INT TERM

# apart COMMAND...: runs it with mounts and processes of its own, which end with it, and with nobody to answer.
apart() {
  local code=0
  unshare --mount --propagation private --pid --fork --kill-child "$@" </dev/null &
  running=$!
  wait "$running" || code=$?
  running=
  return "$code"
}

# inside COMMAND...: runs it in the system's clone, without this shell's settings.
inside() {
  # shellcheck disable=SC2016  # the inner shells expand it
  apart bash -c '
    root=$1 cache=$2
    mount -t proc proc "$root/proc"
    mount --rbind /sys "$root/sys"
    mount --rbind /dev "$root/dev"
    mount -t tmpfs tmpfs "$root/dev/shm"
    settings=()
    if [ -n "$cache" ]; then
      mkdir -p "$root/ccache"
      mount --bind "$cache" "$root/ccache"
      settings=(CCACHE_DIR=/ccache CMAKE_C_COMPILER_LAUNCHER=ccache CMAKE_CXX_COMPILER_LAUNCHER=ccache)
    fi
    exec chroot "$root" env -i HOME=/root PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "${settings[@]}" \
      bash -c "cd /lockstep && exec \"\$@\"" inside "${@:3}"' inside "$root" "${CCACHE_DIR:-}" "$@"
}

# step NAME COMMAND...: runs it and notes how long it took.
report=()
step() {
  local started=$SECONDS
  echo "== $suite: $1"
  "${@:2}" || fail "$suite: $1 failed"
  report+=("$1: $((SECONDS - started)) s")
}

install="env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends"
make_system() {
  apart debootstrap --variant=minbase --force-check-gpg --components="$components" "$suite" "$root" "$mirror" >"$root/made.log" 2>&1 ||
    { tail -20 "$root/made.log"; return 1; }
  cp --dereference /etc/resolv.conf "$root/etc/resolv.conf" &&
    git clone -q --no-hardlinks "$(dirname "$0")/../.." "$root/lockstep" &&
    { [ -z "${CCACHE_DIR:-}" ] || inside bash -c "apt-get update -qq && $install ccache >/dev/null"; }
}

unchanged() {
  local changed
  changed=$(git -C "$root/lockstep" status --porcelain)
  [ -z "$changed" ] || { echo "git does not ignore:"; echo "$changed"; return 1; }
}

step "make the system" make_system
install -m 755 "$(command -v micromamba)" "$root/usr/local/bin"
install -D -m 644 {,"$root"}/etc/ssl/certs/ca-certificates.crt
step "GCC and CMake" inside .ci/install-toolchain
step "./quickstart.sh" inside ./quickstart.sh
step "./test.sh" inside ./test.sh
step "git status" unchanged
echo "== $suite: both commands of the README pass"
printf '%s\n' "${report[@]}"
