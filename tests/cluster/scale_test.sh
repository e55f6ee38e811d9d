#!/usr/bin/env bash
# scale_test.sh SLOW_LINK LOCKSTEP: studies of two ranks name a slow rank, a slow loader and a slow link between hosts, and no slow
# link where it is fast. They measure: nothing else may run beside them.
set -euo pipefail
slow_link=$1 lockstep=$2
"$slow_link" --check

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
"$lockstep" data generate noise_images --train 256 --test 8 --side 16 --output "$work/noise.h5" >/dev/null
cat >"$work/mlp.yaml" <<YAML
model: {name: mlp, mlp: {hidden: [512, 512]}}
data: {files: [$work/noise.h5]}
batch: {global: 256}
train: {steps: 1}
rate: {peak: 0.01}
YAML
cause() { # a name for the study, then words of `lockstep scale`
  OMPI_MCA_rmaps_base_oversubscribe=1 PRTE_MCA_rmaps_default_mapping_policy=:oversubscribe \
    "$lockstep" scale "$work/mlp.yaml" --ranks 1,2 --repeat 1 --steps 30 --output "$work/$1" "${@:2}" | grep 'Likely bottleneck'
}
rank=$(cause rank --set debug.straggler_rank=1 --set debug.straggler_factor=10)
echo "$rank"
[[ $rank == *"a straggler. Rank 1 is the slowest"* ]]
# To read one image 64 of them are unpacked.
"$lockstep" data generate noise_images --train 1024 --test 8 --side 64 --chunk-samples 64 --output "$work/packed.h5" >/dev/null
loader=$(cause loader --set data.cache_mb=0 --set data.files="$work/packed.h5" --set 'model.mlp.hidden=[8]' --set batch.global=16)
echo "$loader"
[[ $loader == *"slow data loading"* ]]

last_words() { # rate of the link in Mbit/s
  "$slow_link" --hosts 2 --mbit "$1" -- "$lockstep" scale "$work/mlp.yaml" --ranks 1,2 --repeat 1 --steps 30 \
    --output "$work/$1" | grep -A1 -E 'Likely bottleneck|No bottleneck on' | paste -sd ' '
}
slow=$(last_words 100)
echo "100 Mbit/s: $slow"
[[ $slow == *"slow communication"* ]]
fast=$(last_words 0)
echo "not limited: $fast"
# The control: the same sums over a fast link cost clearly less of a step.
share() { grep -oE '\([0-9]+ %\)' <<<"$1" | head -1 | tr -dc 0-9; }
[[ $fast != *"slow communication"* || $(share "$fast") -lt $(($(share "$slow") * 3 / 4)) ]]
