#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

prepare_launch() {
  launch=("${shield[@]}" SLURM_CPU_BIND=none) # the ranks would inherit the binding of their proxy
  add_launcher
  launch+=(-disable-auto-cleanup) # after a failure, the other ranks must live on to save a checkpoint
  ((count == 0)) || launch+=(-hosts "$nodes" -ppn $((ranks / count)))
}
