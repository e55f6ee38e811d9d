#!/usr/bin/env bash
# selection.sh PROGRAM: what train, doctor and slurm do about GPUs that cannot be used, in a CPU or a CUDA build. nvidia-smi is a mock,
# and CUDA_VISIBLE_DEVICES names GPUs that no machine has.
# shellcheck disable=SC2016  # the mock expands its own variables
set -euo pipefail
program=$(realpath "$1")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir bin
printf '#!/bin/sh\n[ "$1" = -L ] && seq -f "GPU %%g: NVIDIA H200" "$GPUS"\n' >bin/nvidia-smi && chmod +x bin/nvidia-smi
unset "${!SLURM_@}"
export PATH=$work/bin:$PATH XDG_STATE_HOME=$work GPUS=2 CUDA_VISIBLE_DEVICES=98,99
seq 2000 >text.txt
"$program" data import text --input text.txt --output text.h5 >/dev/null
echo 'model: {name: gpt2, gpt2: {layers: 1, heads: 1, width: 8}}
data: {files: [text.h5], context: 8}
batch: {global: 4}
train: {steps: 1}
eval: {split: validation}' >q.yaml

fail() { echo "line ${BASH_LINENO[1]}: $1" && cat log && exit 1; }
# run STATUS ARGUMENT...
run() {
  local status=0
  "$program" "${@:2}" >log 2>&1 || status=$?
  [ $status = "$1" ] || fail "exit code $status"
}
has() { grep -qE -- "$1" log || fail "expected '$1'"; }
lacks() { ! grep -qE -- "$1" log || fail "unexpected '$1'"; }
train=(train q.yaml --steps 1)
cuda_build=true remedy='check nvidia-smi'
run 0 --version
if grep -q 'CUDA  *no$' log; then cuda_build=false remedy=LOCKSTEP_CUDA=on; fi

run 0 "${train[@]}"
has 'running on CPUs.*has an NVIDIA GPU' && has "hint: .*$remedy" && has '^eval '
GPUS=0 run 0 "${train[@]}"
lacks NVIDIA && has '^eval '
CUDA_VISIBLE_DEVICES='' SLURM_GPUS_ON_NODE=2 run 0 "${train[@]}"
lacks NVIDIA
run 0 "${train[@]}" --set device=cpu
lacks NVIDIA

run 77 doctor --json doctor.json
has '^bad +gpus .*has an NVIDIA GPU' && has "$remedy"
grep -qF '"exclude": [],' doctor.json
GPUS=0 "$program" doctor >log 2>&1 || true # other checks depend on the machine's load
has '^ok +gpus '

# A job with GPUs never trains on CPUs. The node is blamed only if its driver lacks GPUs too.
SLURM_GPUS_ON_NODE=2 run 5 "${train[@]}"
has 'Slurm allocated GPUs' && has "$remedy"
if $cuda_build; then
  mkdir run
  GPUS=1 SLURM_GPUS_ON_NODE=2 run 77 "${train[@]}" --run-dir run --resume
  has 'Slurm allocated 2 GPU'
  grep -q "\"failed_host\": \"$(uname -n)" run/outcome.json
  GPUS=1 SLURM_GPUS_ON_NODE=2 run 77 doctor --json doctor.json
  grep -A1 '"exclude"' doctor.json | grep -qF "$(uname -n)"
else
  run 5 slurm q.yaml --gpus-per-node 2 --submit
  has "$remedy"
fi

run 0 slurm q.yaml --ranks-per-node 2 --gpus-per-task=1
has '^#SBATCH --gpus-per-node=2' && lacks '^(#SBATCH|warning:) --gpus-per-task' && has OMPI_MCA_pml=ob1
run 0 slurm q.yaml --gpus-per-node 2 --gpu-bind=closest --set transport.name=mpi
has '^warning: --gpu-bind' && lacks OMPI_MCA_pml
