#!/usr/bin/env bash
# bare_system.sh WHEEL SUITE: installs the wheel as an ordinary user in a Debian system that has only Python, and trains on two ranks.
# Then it adds PyTorch, and runs a DDP script and a net.py. Needs root and debootstrap.
set -euo pipefail
wheel=$(realpath "$1") suite=$2
root=$(mktemp -d)
trap 'rm -rf --one-file-system "$root"' EXIT
chmod 755 "$root"

mirror=$(apt-get indextargets --format "\$(ORIGIN) \$(REPO_URI)" 'Created-By: Packages' | sed -n 's/^Debian //p' | head -1)
unshare --mount --pid --fork debootstrap --variant=minbase --include=python3-venv,ca-certificates "$suite" "$root" "$mirror" \
  >"$root/log" 2>&1 || { tail "$root/log" && exit 1; }
install -d -o 65534 -g 65534 "$root/home/user"
cp "$wheel" "$(dirname "$0")/net.py" "$root/home/user"
# This machine's way to the package index.
for file in /etc/{hosts,resolv.conf,pip.conf} "${PIP_CERT:-}"; do [ ! -f "$file" ] || install -D -m 644 "$file" "$root$file"; done
mapfile -t network < <(env | grep -iE '^((https?|no)_proxy|PIP_(CERT|INDEX_URL|DEFAULT_TIMEOUT))=')

cat >"$root/home/user/try.sh" <<'SCRIPT'
for tool in cc gcc c++ mpirun mpiexec; do if command -v $tool; then exit 1; fi; done
python3 -m venv venv
source venv/bin/activate
began=$SECONDS
pip install -q --no-cache-dir ./*.whl
seconds=$((SECONDS - began))
echo "Debian $(cat /etc/debian_version), $(python3 --version), user $(id -un): installed in $seconds s"
[ $seconds -lt 30 ]
lockstep --version
logged() { timeout 900 "$@" >log 2>&1 || { cat log && exit 1; }; }
logged lockstep train quickstart -n 2 --set train.epochs=1 --run-dir quickstart
grep '^eval ' log
wheel=$(echo ./*.whl)
if [[ $wheel == *+cu* ]]; then # this command loads NVIDIA's libraries even without a driver
  lockstep slurm quickstart --gpus-per-node 1 2>&1 | grep 'cannot be loaded'
  pip install -q --no-cache-dir "$wheel[cuda]"
  logged lockstep slurm quickstart --gpus-per-node 1 --set transport.name=nccl
  if grep 'needs GPUs' log; then exit 1; fi
  echo "the extra has installed" $(pip freeze | grep ^nvidia)
fi
pip install -q --no-cache-dir --no-compile torch numpy
logged lockstep run -n 2 --run-dir script net.py
logged lockstep train net.py -n 2 --steps 5 --run-dir net
for run in quickstart script net; do grep -HE '"ranks": *2' $run/summary.json; done
SCRIPT
# shellcheck disable=SC2016 # the inner shell expands it
unshare --mount --propagation private --pid --fork --kill-child bash -ec '
  mount -t proc proc "$0/proc"
  mount --rbind /sys "$0/sys"
  mount --rbind /dev "$0/dev"
  mount -t tmpfs tmpfs "$0/dev/shm"
  chroot --userspec=65534:65534 "$0" env -i -C /home/user HOME=/home/user PATH=/usr/bin:/bin "$@" bash -eu try.sh' \
  "$root" "${network[@]}" </dev/null
