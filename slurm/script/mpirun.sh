#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

# On SIGTERM, SIGINT or SIGHUP, mpirun and its daemons kill the ranks within 2 s, so they get these signals blocked.
# This needs coreutils 8.31 or later. With older versions, no checkpoint is saved if a step takes longer than 2 s.
shield=(env "--block-signal=TERM,INT,HUP")
"${shield[@]}" true 2>/dev/null || shield=(env)
export SLURM_NO_KILL=set SLURM_KILL_BAD_EXIT=0 SLURM_WAIT=0 # for the srun that starts the daemons
relay=1 # the ranks are not the tasks of a job step
