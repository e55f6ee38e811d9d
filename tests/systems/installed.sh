#!/usr/bin/env bash
# installed.sh BUILD [PART...]: what tests/manual does not test of the installations: the Debian package, the contents of a prefix, where
# the Python package finds its library, examples/fno and examples/cpp, and pip's choice of CUDA.
#
#   BUILD    a finished build folder, such as build/release
#   PART     all of these when none is named:
#     prefix   `cmake --install` under a prefix, which is then moved
#     deb      the package of `cpack -G DEB`, in a bare system that debootstrap makes of this machine's release; where it cannot, in a copy of
#              this system that vanishes afterwards (both need root)
#     pip      `pip install git+URL` of HEAD in a fresh virtual environment, and the wheel that this built in another
#
# What cannot run here is skipped by name. pip compiles everything again: with ccache and CMAKE_CXX_COMPILER_LAUNCHER=ccache it finds what
# BUILD compiled.
set -euo pipefail

build=$(realpath "${1:?give the folder of a finished build}")
shift
[ $# -gt 0 ] || set -- prefix deb pip
source=$(realpath "$(dirname "$0")/../..")
work=$(mktemp -d)
running=
trap '[ -z "$running" ] || kill -KILL "$running" 2>/dev/null; rm -rf --one-file-system "$work"' EXIT
trap 'exit 130' HUP INT TERM
export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1 OMPI_MCA_mpi_yield_when_idle=1
export OMPI_MCA_rmaps_base_oversubscribe=1 PRTE_MCA_rmaps_default_mapping_policy=:oversubscribe

# What a user types first, with one epoch instead of eight and a deadline.
quickstart='timeout -k 9 900 mpirun -n 2 --bind-to none lockstep train quickstart --run-dir run --set train.epochs=1'

# logged COMMAND...: prints its output only if it fails.
logged() { "$@" >"$work/log" 2>&1 || { tail -60 "$work/log"; return 1; }; }

# import_with PREFIX PYTHON...: the package and the library that it loads both come from PREFIX.
import_with() {
  (cd "$work" && "${@:2}" -B -c '
import glob, sys, lockstep, lockstep._base.library
for runtime in glob.glob(sys.argv[1] + "/**/lib/lockstep/libstdc++.so.6", recursive=True):
    assert runtime in open("/proc/self/maps").read(), f"{runtime} was not preloaded"
for path in lockstep.__file__, lockstep._base.library.library()._name:
    assert path.startswith(sys.argv[1]), path' "$1")
}

# example_with PREFIX: trains a copy of its PyTorch example, with the python3 on PATH.
example_with() {
  python3 -c 'import importlib.util, sys; sys.exit(not importlib.util.find_spec("torch"))' ||
    { echo "skipped: examples/fno, because python3 has no PyTorch"; return; }
  local copy
  copy=$(mktemp -d -p "$work")
  cp -r "$1/share/lockstep/examples/fno/." "$copy"
  logged env -C "$copy" -u PYTHONPATH timeout -k 9 900 "$1/bin/lockstep" train fno.yaml --steps 3
  grep '^eval ' "$work/log"
}

# library_with PREFIX: builds and runs its C++ example.
library_with() {
  local binary
  binary=$(mktemp -d -p "$work")
  logged cmake -S "$1/share/lockstep/examples/cpp" -B "$binary" "-DCMAKE_PREFIX_PATH=$1"
  logged cmake --build "$binary"
  logged env -C "$binary" timeout -k 9 300 mpirun -n 2 --bind-to none ./fit_line
  grep -F 'y = 3.00 x -1.00' "$work/log"
}

try_prefix() {
  cmake --install "$build" --prefix "$work/first" >"$work/log" || { cat "$work/log"; return 1; }
  mv "$work/first" "$work/moved"
  [ -z "$(find "$work/moved/share/lockstep" -type l -o -name __pycache__)" ]
  "$source/tests/project/search_paths.sh" "$work/moved"
  library_with "$work/moved"
  import_with "$work/moved" env "PYTHONPATH=$work/moved/share/lockstep/python" python3
  MANPATH=$work/moved/share/man man -w lockstep 2>/dev/null || echo "there is no man here: the page was not looked up"
}

# inside ROOT COMMAND: runs it in the system at ROOT, with mounts and processes of its own, which end with it. ROOT `copy` stands for this
# system: what is written there is lost.
inside() {
  local code=0
  # shellcheck disable=SC2016  # the inner shell expands it
  unshare --mount --propagation private --pid --fork --kill-child bash -ec '
    root=$1
    if [ "$root" = copy ]; then
      root=$3/copy
      mkdir -p "$root" "$3/written"
      mount -t tmpfs tmpfs "$3/written"
      mkdir "$3/written/upper" "$3/written/work"
      mount -t overlay overlay -o "lowerdir=/,upperdir=$3/written/upper,workdir=$3/written/work" "$root"
    fi
    cp "$3"/packages/*.deb "$root/lockstep.deb"
    mount -t proc proc "$root/proc"
    mount --rbind /dev "$root/dev"
    mount -t tmpfs tmpfs "$root/dev/shm"
    exec chroot "$root" env -i HOME=/root PATH=/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive \
      OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1 OMPI_MCA_mpi_yield_when_idle=1 \
      OMPI_MCA_rmaps_base_oversubscribe=1 PRTE_MCA_rmaps_default_mapping_policy=:oversubscribe bash -c "$2"' \
    inside "$1" "$2" "$work" </dev/null &
  running=$!
  wait "$running" || code=$?
  running=
  return "$code"
}

# Fails where there is no debootstrap or no mirror within reach.
make_bare_system() {
  local suite components=main mirror
  command -v debootstrap >/dev/null || { echo "debootstrap is not installed"; return 1; }
  suite=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
  [ "$suite" != noble ] || components=main,universe
  mirror=$(apt-get indextargets --format "\$(CODENAME) \$(REPO_URI)" 'Created-By: Packages' | sed -n "s/^$suite //p" | head -1)
  [ -n "$mirror" ] || { echo "apt has no mirror of $suite"; return 1; }
  debootstrap --variant=minbase --components="$components" "$suite" "$work/system" "$mirror" >"$work/log" 2>&1 || { tail -1 "$work/log"; return 1; }
  cp --dereference /etc/resolv.conf "$work/system/etc/resolv.conf"
}

try_deb() {
  command -v dpkg-shlibdeps >/dev/null || { echo "skipped: dpkg-dev is not installed"; return; }
  (cd "$build" && cpack -G DEB -B "$work/packages" >"$work/log") || { cat "$work/log"; return 1; }
  dpkg --field "$work"/packages/*.deb Package Version Architecture Depends
  dpkg --extract "$work"/packages/*.deb "$work/unpacked"
  import_with "$work/unpacked" env "PYTHONPATH=$work/unpacked/usr/lib/python3/dist-packages" python3
  example_with "$work/unpacked/usr"
  [ "$(id -u)" -eq 0 ] || { echo "skipped: only root can install it"; return; }
  local run="rm -rf /empty && mkdir /empty && cd /empty && { $quickstart >log 2>&1 || { cat log; exit 1; }; } && grep '^eval ' log && test -f run/summary.json"
  if make_bare_system; then
    inside "$work/system" "{ apt-get update -qq && apt-get install -y -qq --no-install-recommends /lockstep.deb; } >/log 2>&1 || { cat /log; exit 1; }; $run"
  else
    echo "no bare system: trying the package in a copy of this one, where dpkg still checks what it depends on"
    inside copy "dpkg --install /lockstep.deb && $run"
  fi
}

# With a mock GPU. It only configures: the wheel is empty.
pip_chooses_cuda() {
  command -v nvcc >/dev/null || { echo "no nvcc: pip's choice of CUDA is not checked, because it would download the toolkit"; return; }
  git clone -q "$source" "$work/with-gpu"
  PATH=$source/tests/support/mock_gpu:$PATH logged "$work/environment/bin/pip" wheel -v -w "$work/with-gpu/wheel" "$work/with-gpu" \
    --config-settings=build.targets=lockstep_hot_headers --config-settings=install.components=none
  grep 'CUDA build: .*architectures 89,' "$work/log"
}

try_pip() {
  python3 -m venv "$work/environment" >"$work/log" 2>&1 || { echo "skipped: python3 cannot make a virtual environment here"; return; }
  local needed
  needed=$(sed -n 's/^requires = \["\([^"]*\)".*/\1/p' "$source/pyproject.toml")
  "$work/environment/bin/pip" download -q --no-deps --retries 1 -d "$work/needed" "$needed" >"$work/log" 2>&1 ||
    { echo "skipped: pip cannot get $needed here"; return; }
  # pip clones into TMPDIR; the compiler cache takes paths below CCACHE_BASEDIR as relative, and minds the compiler's name, which pip would
  # take from Python. pip keeps the wheel in its cache if the URL names a commit and the package.
  CC=cc CXX=c++ TMPDIR=$work CCACHE_BASEDIR=$work CCACHE_NOHASHDIR=1 logged env -u PIP_NO_CACHE_DIR \
    "$work/environment/bin/pip" install --cache-dir "$work/cache" "git+file://$source@$(git -C "$source" rev-parse HEAD)#egg=lockstep"
  python3 -m venv "$work/from-wheel"
  logged "$work/from-wheel/bin/pip" install --no-index "$(find "$work/cache" -name 'lockstep-*.whl')"
  local environment
  for environment in "$work/environment" "$work/from-wheel"; do
    [ "$(find "$environment" -name 'liblockstep.so*' | wc -l)" -eq 1 ]
    import_with "$environment" "$environment/bin/python" -I # which has no PyTorch
  done
  pip_chooses_cuda
  "$work/environment/bin/pip" show lockstep | sed -n '/^\(Name\|Version\|License\)/p'
}

report=()
for part in "$@"; do
  began=$SECONDS
  echo "== $part"
  "try_$part" # ends the script when something fails
  report+=("$part: $((SECONDS - began)) s")
done
printf '%s\n' "${report[@]}"
