#!/usr/bin/env bash
# Installs missing dependencies, builds Lockstep, and trains a small classifier of synthetic weather patterns on two MPI ranks.
# Does not need root. To choose where the dependencies come from, first run ./install-dependencies.sh with options.
set -euo pipefail
cd "$(dirname "$0")"

./install-dependencies.sh
source cmake/mpi_environment.sh

echo "building (a few minutes the first time)"
cmake/build.sh release lockstep

run=runs/quickstart-$(date +%Y%m%d-%H%M%S)
PATH=$PWD/build/release:$PATH # a conda build has its mpirun there
if command -v mpirun >/dev/null; then
  launch="mpirun -n 2 --bind-to none" ranks="two ranks"
  $launch lockstep train configs/quickstart.yaml --run-dir "$run"
else # as on Cray systems, where ranks start only in a job
  launch="srun -n 2" ranks="one rank (there is no mpirun)"
  lockstep train configs/quickstart.yaml --run-dir "$run"
fi

# The user's shell does not have this script's environment.
as_root=""
[ "$(id -u)" -ne 0 ] || as_root="
  export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1   # let Open MPI run as root"

cat <<END

Built Lockstep and trained a model on $ranks in $SECONDS s. The results are in $run:
  summary.json    accuracy, throughput, bytes sent, parameter hash
  metrics.jsonl   one line per logged step
  checkpoints/    resume with --resume, evaluate with 'lockstep eval'

Try next:$as_root
  export PATH=$(printf %q "$PWD")/build/release:\$PATH
  lockstep train quickstart --dry-run   # FLOPs, memory and traffic per step
  $launch lockstep train quickstart --set allreduce.name=ring   # another all-reduce algorithm
  $launch lockstep bench allreduce   # compare the algorithms
  ./test.sh   # run the tests
END
