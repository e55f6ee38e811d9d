#!/usr/bin/env bash
# run.sh WHEEL [PART...]: tests the binary wheel. Run it as root on Debian, with Debian's Open MPI and MPICH, and with
# tests/torch/requirements.txt installed for the python3 on PATH. The default is these parts:
#
#   own      the tests of this directory: contents, choice of the MPI library, data formats, training and rescue
#   checks   `lockstep check` of a model file and of a script with MPICH, whose shared memory the check's sandbox must allow
#   basic    the tests of tests/torch that are marked `basic`, with pip's Open MPI and with MPICH. ./test.sh has Debian's Open MPI
#   slurm    two-node jobs on the Slurm of tests/cluster/slurm.sh, with each MPI library
#   hosts    scripts on two emulated hosts without a system MPI, as an ordinary user, compared with torchrun
#   bare     installs and trains as an ordinary user in Debian 12 and 13 systems that have only Python
#
# For the CUDA wheel, `own` and `bare` check more, and `gpu_scripts` runs the scripts of tests/torch/gpu on the simulated GPU.
set -euo pipefail
wheel=$(realpath "${1:?give the wheel}")
shift
[ $# -gt 0 ] || set -- own checks basic slurm hosts bare
cd "$(dirname "$0")/../.."
source cmake/mpi_environment.sh
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
chmod 755 "$work"

# The environment shares the packages of python3. For each MPI library, one directory has its launchers, as after `module load`.
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install -q "$wheel"
python3 -c 'import site; print(*site.getsitepackages(), sep="\n")' >"$(echo "$work"/venv/lib/python3*/site-packages)/outer.pth"
for mpi in openmpi mpich; do
  mkdir "$work/$mpi"
  for name in mpirun mpiexec; do ln -s "$(command -v $name.$mpi)" "$work/$mpi/$name"; done
done
ln -s "$(command -v hydra_pmi_proxy)" "$work/mpich"
ln -s venv/bin "$work/pip"
export PATH=$work/venv/bin:$PATH LOCKSTEP_WHEEL=$wheel LOCKSTEP_PROGRAM=$work/venv/bin/lockstep

try_own() { python3 -m pytest -p no:cacheprovider tests/wheel; }

try_checks() {
  PATH=$work/mpich:$PATH python3 -m pytest tests/torch/test_{check.py::test_a_correct_file_passes,run_check.py::test_example_passes}
}

try_basic() {
  # Python does not recognise its environment through the link `pip`.
  for mpi in pip mpich; do PATH=$(realpath "$work/$mpi"):$PATH python3 -m pytest -p no:cacheprovider tests/torch -m basic; done
}

try_gpu_scripts() { tests/torch/gpu/run.sh -p no:cacheprovider test_gpu_{scripts,compression}.py; }

try_slurm() { tests/cluster/slurm.sh --nodes 2 -- "$PWD/tests/wheel/on_slurm.sh" "$work"; }

try_hosts() {
  pip download -q -d "$work/wheels" "$wheel" # the hosts reach no index
  tests/cluster/slow_link.sh --ranks-per-host 2 --mbit 0 -- tests/cluster/hosts.py "$work"/wheels/lockstep-*.whl parity frameworks
}

try_bare() { for suite in bookworm trixie; do tests/wheel/bare_system.sh "$wheel" $suite; done; }

for part in "$@"; do
  began=$SECONDS
  "try_$part"
  echo "== wheel: $part passed in $((SECONDS - began)) s"
done
