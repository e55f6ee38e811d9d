#!/usr/bin/env bash
# run.sh WHEEL [OPTION...]: tests the wheel in unchanged images, with real container runtimes on a real Slurm. The options are those of
# jobs.py. Needs root, what prepare.sh needs, and Debian's charliecloud-runtime.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
wheel=$(realpath "${1:?give the wheel}")
images=$("$here/prepare.sh")
work=$(mktemp -d -p /srv) # the runtimes mount /tmp and /var/tmp anyway, which would hide a missing mount
trap 'rm -rf --one-file-system "$work"' EXIT
chmod 755 "$work"

# Lockstep's environments have no PyTorch. Native runs use a third environment, with the images'
# PyTorch.
for mpi in openmpi mpich; do
  /usr/bin/python3 -m venv --without-pip "$work/$mpi"
  python3 -m pip -q --python "$work/$mpi/bin/python3" install "$wheel" $mpi
done
/usr/bin/python3 -m venv --without-pip "$work/native"
echo "$images/plain/usr/local/lib/python3.11/dist-packages" >"$work/native/lib/python3.11/site-packages/torch.pth"
TMPDIR=$work USER_PATH=$work/openmpi/bin:$images/bin PYTHONPATH=$here/../cluster \
  "$here/../cluster/slurm.sh" -- python3 -B "$here/jobs.py" "$images" "$work/native/bin/python3" "${@:2}"
