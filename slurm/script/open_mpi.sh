#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

daemon() { PATH=$(dirname "$(command -v "$mpirun")"):$PATH command -v "$1" || echo "$1"; }
# `recovery`: if a rank or node fails, the others must live on to save a checkpoint. Open MPI 5 tolerates only signals by default,
# and the wrapper of a killed rank exits with a code.
if [[ $("$mpirun" --version) == *') '[1-4].* ]]; then
  recovery=(--enable-recovery) agent="OMPI_MCA_orte_launch_agent=${shield[*]} $(daemon orted)"
else
  recovery=(--runtime-options "recoverable,error-nonzero-status=false") agent="PRTE_MCA_prte_launch_agent=${shield[*]} $(daemon prted)"
fi
# Ranks are not bound for a script, as under torchrun. Nor are they with SMT, because mpirun binds to cores while Slurm counts threads.
if [ -n "$checkpoints" ] || grep -qsx 1 /sys/devices/system/cpu/smt/active; then cpus_are_pooled=1; fi
prepare_launch() {
  launch=("${shield[@]}" "$agent")
  [ -n "$cpus_are_pooled" ] || launch+=("SLURM_CPUS_PER_TASK=$cpus") # mpirun reads it with the allocation
  add_launcher
  launch+=("${recovery[@]}")
  ((count == 0)) || launch+=(--host "${nodes//,/:$((ranks / count)),}:$((ranks / count))")
  add_search_paths
}
