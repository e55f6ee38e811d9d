#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

prepare_launch() {
  launch=()
  add_launcher
  # By default, tasks alternate between the sockets, while consecutive GPUs share one.
  [[ -z ${SLURM_GPUS_ON_NODE:-} || -n ${SLURM_DISTRIBUTION:-} ]] || launch+=('--distribution=*:block')
  launch+=(--kill-on-bad-exit=0 --wait=0 --no-kill "${srun_options[@]}") # after a failure, the other ranks must live on to save
  ((count == 0)) || launch+=(--nodes="$count" --nodelist="$nodes")
}
# A crashed node keeps stale PMIx sockets, named by job and step ID, and step IDs restart at 0 after a requeue.
# Run empty job steps to reach an unused ID.
for ((i = 0; i < ${SLURM_RESTART_COUNT:-0} % 10; i++)); do srun --mpi=none true; done
