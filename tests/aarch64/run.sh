#!/usr/bin/env bash
# run.sh WHEEL PART...: installs the aarch64 wheel as an ordinary user in a Debian system that has only Python, and tests it there
# on two ranks. Run it through emulate.sh, which then gives the programs pages of 64 KiB. The parts:
#
#   script   a DDP script trains, stops on a signal and resumes
#   resume   the quickstart resumes from a checkpoint of the x86-64 program $LOCKSTEP_PROGRAM, and reaches the same loss
#   train    the quickstart with a quarter of its channels reaches that program's accuracy. Emulating the whole would take hours.
set -euo pipefail
wheel=$(realpath "$1")
cd "$(dirname "$0")/../.."
source cmake/mpi_environment.sh
source packaging/wheel/aarch64.sh
tests=$PWD/tests/aarch64 cache=$PWD/build/aarch64-wheel
root=$(mktemp -d)
home=$root/home/user
trap 'rm -rf --one-file-system "$root"' EXIT
pip=(python3 -m pip -q --disable-pip-version-check)
for_arm=(--only-binary :all: --python-version 3.11 --platform manylinux_2_28_aarch64 --platform manylinux_2_34_aarch64
  --platform manylinux2014_aarch64)
unset PYTHONPYCACHEPREFIX QEMU_LD_PREFIX # compiling bytecode under emulation is slow

# as_user COMMAND...: runs it in the system.
as_user() {
  # shellcheck disable=SC2016 # the inner shell expands it
  unshare --mount --pid --fork --kill-child bash -ec '
    mount -t proc proc "$0/proc"
    mount --rbind /sys "$0/sys"
    mount --rbind /dev "$0/dev"
    mount -t tmpfs tmpfs "$0/dev/shm"
    chroot --userspec=65534:65534 "$0" env -C /home/user HOME=/home/user TMPDIR=/tmp PATH=/home/user/venv/bin:/usr/bin:/bin "$@"' \
    "$root" "$@" </dev/null
}

# The packages are only unpacked, because their scripts would take minutes under emulation.
create_system() {
  download_arm64 "$cache/debian" install -y base-files bash coreutils dash libstdc++6 python3-venv
  for deb in "$cache"/debian/archives/*.deb; do dpkg-deb --extract "$deb" "$root"; done
  python3 -m compileall -q "$root/usr/lib/python3.11"
  echo user:x:65534:65534::/home/user:/bin/bash >"$root/etc/passwd"
  echo "127.0.0.1 localhost $(uname -n)" >"$root/etc/hosts"
  install -d -o 65534 -g 65534 "$home"
}

install_wheel() {
  "${pip[@]}" download "${for_arm[@]}" --dest "$home/wheels" "$wheel"
  # shellcheck disable=SC2016 # the inner shell expands it
  as_user bash -ec '
    for tool in cc gcc c++ mpirun; do if command -v $tool; then exit 1; fi; done
    python3 -m venv venv
    venv/bin/pip install -q --no-index --no-compile --find-links wheels lockstep
    echo "$(uname -m), $(python3 --version), user $(id -u): installed"'
  python3 "$tests/large_pages.py" "$root"
  [ "$(uname -m)" = aarch64 ] || export QEMU_PAGESIZE=65536
  echo "page size: $(as_user python3 -c 'import mmap; print(mmap.PAGESIZE)')"
  as_user lockstep --version
}

try_script() {
  # Without dependencies, because pip would add those of PyTorch for this machine.
  [ -d "$cache/torch" ] || "${pip[@]}" install "${for_arm[@]}" --root-user-action=ignore --target "$cache/torch" --no-deps \
    torch==2.9.1 numpy filelock fsspec jinja2 markupsafe 'mpmath<1.4' networkx sympy typing-extensions
  cp -a "$cache/torch" "$tests/script.py" "$home"
  python3 "$tests/large_pages.py" "$home/torch"
  mv "$home"/torch "$root/opt" && echo /opt >"$home/venv/lib/python3.11/site-packages/torch.pth"
  as_user lockstep run -n 2 --run-dir script script.py | tee "$root/log" || true # a stop has its own exit code
  stopped=$(sed -n 's/^aarch64.*: steps 0 to \([5-9]\),.*/\1/p' "$root/log")
  as_user lockstep run -n 2 --run-dir script script.py | tee "$root/log"
  grep -q "^aarch64.*: steps ${stopped:?the script has not stopped} to 40," "$root/log"
}

on_x86() { env -C "$home" "$LOCKSTEP_PROGRAM" "$@" >/dev/null; }

# compare STEPS METRIC TOLERANCE: of the runs x86 and arm, which it then removes.
compare() {
  python3 - "$home" "$@" <<'SCRIPT'
import json, sys
home, steps, metric, tolerance = sys.argv[1:]
x86, arm = (json.load(open(f"{home}/{run}/summary.json")) for run in ("x86", "arm"))
print(f"{metric} after step {arm['steps']}: {x86['eval'][metric]:.6f} on x86-64, {arm['eval'][metric]:.6f} on aarch64")
assert arm["ranks"] == 2 and arm["steps"] == x86["steps"] == int(steps)
assert abs(arm["eval"][metric] - x86["eval"][metric]) <= float(tolerance)
SCRIPT
  rm -r "$home"/{x86,arm}
}

try_resume() {
  local train=(train quickstart -n 2 --set rate_shape=constant --set train.epochs=0)
  on_x86 "${train[@]}" --run-dir x86 --set train.steps=64
  cp -r "$home/x86" "$home/arm" && chown -R 65534:65534 "$home/arm"
  on_x86 "${train[@]}" --run-dir x86 --resume --set train.steps=66
  as_user lockstep "${train[@]}" --run-dir arm --resume --set train.steps=66
  compare 66 loss 0.001
}

try_train() {
  local train=(train quickstart -n 2 --set 'model.cnn.channels=[8,16,32]')
  on_x86 "${train[@]}" --run-dir x86
  as_user lockstep "${train[@]}" --run-dir arm
  compare 512 accuracy 0.005
}

[ "$(stat -c %s "$wheel")" -lt 100000000 ]
create_system
install_wheel
for part in "${@:2}"; do
  began=$SECONDS
  "try_$part"
  echo "== aarch64: $part passed in $((SECONDS - began)) s"
done
