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

# Sets `launch` to the command that starts $ranks ranks on the `active` nodes.
prepare_launch() {
  # PE: bind each rank to all of its cores. -n: without it, some Open MPI 5 versions start only one rank per PE slots.
  launch=("${shield[@]}" "$agent" "$mpirun" -n "$ranks" --map-by "slot:PE=$cpus" "${recovery[@]}")
  [ -z "$subset" ] || launch+=(--host "$(commas "${active[@]/%/:$per_node}")")
  # mpirun puts its own prefix first in these paths, which could select another Python.
  launch+=(env PATH="$PATH" LD_LIBRARY_PATH="${LD_LIBRARY_PATH:-}")
}
