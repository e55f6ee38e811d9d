#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

# ---- The job steps. srun reads these variables as options, and they may be left over from the job that submitted this one.
# Without them, a step gets the GPUs and the memory that the job has on its nodes. The ranks get the variables back.
[[ ${SLURM_TRES_BIND:-} != *per_task* ]] || unset SLURM_TRES_BIND # NCCL cannot reach GPUs that are bound to other tasks
for name in SLURM_GPUS{,_PER_NODE,_PER_SOCKET,_PER_TASK} SLURM_MEM_PER_{CPU,GPU,NODE} SLURM_CPUS_PER_{GPU,TASK} \
  SLURM_TRES_PER_TASK SRUN_CPUS_PER_TASK; do
  [ -z "${!name:-}" ] || rank_variables+=("$name=${!name}")
  unset "$name"
done
rank_variables+=("SLURM_CPUS_PER_TASK=$cpus")
# node_gpus is the number of GPUs that each rank must see. A job may have GPUs without a request, from a default of the site or on whole nodes.
node_gpus=$requested_gpus
((node_gpus > 0)) || node_gpus=$((${SLURM_GPUS_ON_NODE:-0} < node_ranks ? ${SLURM_GPUS_ON_NODE:-0} : node_ranks))
export LOCKSTEP_NODE_GPUS=$node_gpus
