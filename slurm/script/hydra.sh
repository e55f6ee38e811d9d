#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

# Sets `launch` to the command that starts $ranks ranks on the `active` nodes.
prepare_launch() {
  # If a rank fails, the others must live on to save a checkpoint.
  launch=("${shield[@]}" "$mpirun" -n "$ranks" -disable-auto-cleanup)
  [ -z "$subset" ] || launch+=(-hosts "$(commas "${active[@]}")" -ppn "$per_node")
}
