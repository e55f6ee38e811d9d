#!/usr/bin/env bash
# run.sh PYTEST_ARGUMENT...: runs pytest without writing to the source tree. Exits with 77 if the tests cannot run here.
set -u
[[ -n ${PYTHONPYCACHEPREFIX:-} ]] || export PYTHONDONTWRITEBYTECODE=1

skip() {
  echo "skipped: $1"
  exit 77
}

python3 -c 'from importlib.util import find_spec
assert all(find_spec(name).origin for name in ("torch", "numpy", "pytest"))' 2>/dev/null ||
  skip "python3 lacks torch, numpy or pytest"
if [[ ${LOCKSTEP_DEVICE:-cpu} == cuda ]]; then
  nvidia-smi -L &>/dev/null || skip "there is no GPU"
  python3 -c 'import torch; assert torch.cuda.is_available()' 2>/dev/null || skip "PyTorch cannot use the GPU"
fi
# The tests import PyTorch before lockstep, which is then too late to load the C++ runtime of a conda build.
preload=$(dirname "${LOCKSTEP_PROGRAM:-build/release/lockstep}")/lib/lockstep-preload.txt
if [[ -f $preload ]]; then
  LD_PRELOAD=$(paste -sd: "$preload")
  export LD_PRELOAD MPI4PY_LIBMPI=${LD_PRELOAD%%/libgcc_s*}/libmpi.so # mpi4py would load the system's MPI
fi
python3 -m pytest "$@"
status=$?
((status != 5)) || skip "pytest collected no tests"
exit "$status"
