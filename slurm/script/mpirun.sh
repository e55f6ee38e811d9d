#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

# On SIGTERM, mpirun and its daemons kill the ranks within 2 s. Block it for them: Slurm also signals the ranks, which checkpoint and exit.
# This needs coreutils 8.31 or later. With older versions, no checkpoint is saved on SIGTERM if a step takes longer than 2 s.
shield=(env --block-signal=TERM)
"${shield[@]}" true 2>/dev/null || shield=(env)
export SLURM_NO_KILL=set SLURM_KILL_BAD_EXIT=0 SLURM_CPU_BIND=none # for the srun that starts the daemons
