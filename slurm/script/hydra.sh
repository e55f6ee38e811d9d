#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

# Sets `launch` to the command that starts $ranks ranks on the `active` nodes.
prepare_launch() {
  launch=("${shield[@]}" SLURM_CPU_BIND=none) # the ranks would inherit the binding of their proxy
  add_launcher
  launch+=(-disable-auto-cleanup) # after a failure, the other ranks must live on to save a checkpoint
  [ -z "$subset" ] || launch+=(-hosts "$(commas "${active[@]}")" -ppn "$per_node")
}
