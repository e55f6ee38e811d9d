#!/usr/bin/env bash
# From a fresh Debian or Ubuntu to a trained model: installs missing dependencies, builds Lockstep, and trains a small classifier of
# synthetic weather patterns on two MPI ranks.
set -euo pipefail
cd "$(dirname "$0")"

./install-dependencies.sh
source cmake/mpi_environment.sh

echo "building (a few minutes the first time)"
cmake/build.sh release lockstep

run=runs/quickstart-$(date +%Y%m%d-%H%M%S)
mpirun -n 2 --bind-to none build/release/lockstep train configs/quickstart.yaml --run-dir "$run"

# The user's shell does not have this script's environment.
as_root=""
[ "$(id -u)" -ne 0 ] || as_root="
  export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1                # let Open MPI run as root"

cat <<END

Built Lockstep and trained a model on two ranks in $SECONDS s. The results are in $run:
  summary.json    accuracy, throughput, bytes sent, parameter hash
  metrics.jsonl   one line per logged step
  checkpoints/    resume with --resume, evaluate with 'lockstep eval'

Try next:$as_root
  build/release/lockstep train quickstart --dry-run                               # FLOPs, memory and traffic per step
  mpirun -n 2 build/release/lockstep train quickstart --set allreduce.name=ring   # another all-reduce algorithm
  mpirun -n 2 build/release/lockstep bench allreduce                              # compare the algorithms
  ./test.sh                                                                       # run the tests
END
