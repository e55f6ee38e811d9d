#!/usr/bin/env bash
# Installs missing dependencies, builds Lockstep, and trains a small classifier of synthetic weather patterns on two MPI ranks.
# On a machine with NVIDIA GPUs it builds for CUDA and trains on up to two of them; LOCKSTEP_CUDA=on or off overrides that choice of build.
# Does not need root. To choose where the dependencies come from, first run ./install-dependencies.sh with options.
set -euo pipefail
cd "$(dirname "$0")"

./install-dependencies.sh
source cmake/mpi_environment.sh

echo "building (a few minutes the first time)"
cmake/build.sh release lockstep

run=runs/quickstart-$(date +%Y%m%d-%H%M%S)
PATH=$PWD/build/release:$PATH # a conda build has its mpirun there
count=2 device=()
version=$(lockstep --version)
if ! grep -q '^  CUDA  *no$' <<<"$version"; then
  gpus=$(nvidia-smi -L 2>/dev/null | grep -c '^GPU ') || true
  if [ -n "${CUDA_VISIBLE_DEVICES+set}" ]; then
    listed=$(tr , '\n' <<<"$CUDA_VISIBLE_DEVICES" | grep -cE '^([0-9]|GPU-|MIG-)') || true
    gpus=$((listed < gpus ? listed : gpus))
  fi
  if [ "$gpus" -gt 0 ] && grep -q '^  cuDNN  *no$' <<<"$version"; then
    echo "This build has no cuDNN, so the built-in model trains on CPUs. PyTorch models will use the GPUs."
    device=(--set device=cpu)
  elif [ "$gpus" -eq 1 ]; then
    count=1 # each rank needs its own GPU
  fi
fi
ranks="two ranks"
[ $count -eq 2 ] || ranks="one rank (there is one GPU)"
if command -v mpirun >/dev/null; then
  lockstep train configs/quickstart.yaml -n $count --run-dir "$run" "${device[@]}"
else # as on Cray systems, where ranks start only in a job
  ranks="one rank (there is no mpirun)"
  lockstep train configs/quickstart.yaml --run-dir "$run" "${device[@]}"
fi

# Comparing all-reduce algorithms takes two ranks.
if [ $count -eq 1 ]; then device=(--set device=cpu); fi

cat <<END

Built Lockstep and trained a model on $ranks in $SECONDS s. The results are in $run:
  summary.json    accuracy, throughput, bytes sent, parameter hash
  metrics.jsonl   one line per logged step
  checkpoints/    resume with --resume, evaluate with 'lockstep eval'

Try next:
  export PATH=$(printf %q "$PWD")/build/release:\$PATH
  lockstep train quickstart --dry-run${device[*]:+ ${device[*]}}   # FLOPs, memory and traffic per step
  lockstep train quickstart -n 2 --set allreduce.name=ring${device[*]:+ ${device[*]}}   # another all-reduce algorithm
  lockstep bench -n 2 allreduce   # compare the algorithms
  ./test.sh   # run the tests
END
