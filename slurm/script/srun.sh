#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

prepare_launch() {
  launch=()
  add_launcher
  if [ -n "$cpus_are_pooled" ]; then
    [ -n "${SLURM_CPU_BIND:-}" ] || launch+=(--cpu-bind=none)
  elif [[ -n ${SLURM_GPUS_ON_NODE:-} && -z ${SLURM_DISTRIBUTION:-} ]] && ((cpus * node_ranks >= node_cpus)); then
    # By default, tasks alternate between the sockets, while consecutive GPUs share one, so block distribution keeps ranks near their GPUs.
    # It is used only if the ranks fill the node, because they would otherwise crowd the first socket.
    launch+=('--distribution=*:block')
  fi
  # A script on one whole node gets all its GPUs, as under torchrun, which needs no job step. A step would get only the requested GPUs.
  # A job with shards or MPS has only parts of its GPUs, and cannot ask for whole ones.
  # If srun_options has a GPU request, that request applies alone, because srun would combine the two.
  local parts=${SLURM_SHARDS_ON_NODE:-}${CUDA_MPS_ACTIVE_THREAD_PERCENTAGE:-} gpu_request=' (--gpus|-G|--(gres|tres-per-task)[= ][^ ]*gpu)'
  if [[ -n $checkpoints && -z $parts && ! " ${srun_options[*]}" =~ $gpu_request ]] &&
    ((SLURM_JOB_NUM_NODES == 1 && ${SLURM_GPUS_ON_NODE:-0} > requested_gpus)); then
    launch+=(--gpus-per-node="$SLURM_GPUS_ON_NODE")
  fi
  launch+=(--kill-on-bad-exit=0 --wait=0 --no-kill "${srun_options[@]}") # after a failure, the other ranks must live on to save
  ((count == 0)) || launch+=(--nodes="$count" --nodelist="$nodes")
}
# A crashed node keeps stale PMIx sockets, named by job and step ID, and step IDs restart at 0 after a requeue.
# Run empty job steps to reach an unused ID.
for ((i = 0; i < ${SLURM_RESTART_COUNT:-0} % 10; i++)); do srun --mpi=none true; done
