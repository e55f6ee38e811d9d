#!/usr/bin/env bash
# readme.sh LOCKSTEP FASHION [OUTPUT]: measures the README's figures of training again on this machine.
# FASHION is the directory of Fashion-MNIST's IDX files. OUTPUT (runs/readme) gets one file per table of docs/benchmarks. The
# same command continues an interrupted measurement. It needs torchvision, transformers and h5py.
set -euo pipefail
bench=$(dirname "$(realpath "$0")") program=$(realpath "$1") fashion=$(realpath "$2")
mkdir -p "${3:-runs/readme}" && cd "${3:-runs/readme}"
export OMP_NUM_THREADS=1

# table FILE COMMAND...: stores the command's output, unless an earlier call has.
table() {
  [[ -f $1 ]] || { "${@:2}" >"$1.part" && mv "$1.part" "$1"; }
  cat "$1"
}

# Both times include the start-up and the evaluations.
time_to_accuracy() {
  rm -rf fashion.h5 fashion-run
  "$program" data import idx --input "$fashion" --output fashion.h5 --compression 0 >&2 || return
  printf '| Trainer | Seconds | Last evaluation |\n|---|--:|---|\n'
  SECONDS=0
  "$program" train fashion_cnn -n 2 --run-dir fashion-run --set data.files=fashion.h5 --set train.until.accuracy=0.92 \
    --set eval.every_steps=468 >lockstep.log || return
  echo "| Lockstep | $SECONDS | $(grep '^eval ' lockstep.log | tail -1) |"
  SECONDS=0
  torchrun --nproc-per-node 2 "$bench/pytorch_fashion.py" fashion.h5 >pytorch.log || return
  echo "| PyTorch | $SECONDS | $(tail -1 pytorch.log) |"
}

table time-to-accuracy.md time_to_accuracy
table ddp.txt "$bench/ddp/compare.py" "$program" --only 'PyTorch|DDP, 4|Lockstep$' --rounds 9
