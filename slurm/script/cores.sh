#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

# ---- The CPUs of a rank. Unless you have chosen a number, the ranks divide all that the job has, for example on whole nodes.
# If the CPUs cannot be divided equally, each rank may use all of them, as under torchrun.
cpus=${SLURM_CPUS_PER_TASK:-1} cpus_are_pooled=''
node_ranks=${SLURM_NTASKS_PER_NODE:-1} job_cpus=${SLURM_JOB_CPUS_PER_NODE:-0}
node_cpus=${job_cpus%%[!0-9]*} # the first of a list such as "64(x2),32"
if [ "${SLURM_CPUS_PER_TASK:-}" = "$default_cpus" ]; then
  # The CPUs are not divided if the nodes differ, or if their count includes hardware threads that the job has asked not to use.
  if [[ $job_cpus == *,* || -n ${SLURM_THREADS_PER_CORE:-} || ${SLURM_HINT:-} == *nomultithread* ]]; then
    cpus_are_pooled=1
  elif ((node_cpus > cpus * node_ranks)); then
    cpus=$((node_cpus / node_ranks))
    ((node_cpus % node_ranks == 0 && ${SLURM_NTASKS:-0} % node_ranks == 0)) || cpus_are_pooled=1
  fi
fi
