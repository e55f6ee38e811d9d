#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

# On SIGTERM, SIGINT or SIGHUP, mpirun and its daemons kill the ranks within 2 s, so they get these signals blocked.
# This needs coreutils 8.31 or later. With older versions, no checkpoint is saved if a step takes longer than 2 s.
shield=(env "--block-signal=TERM,INT,HUP")
"${shield[@]}" true 2>/dev/null || shield=(env)
export SLURM_NO_KILL=set SLURM_KILL_BAD_EXIT=0 SLURM_WAIT=0 # for the srun that starts the daemons

# Preemption and `scancel --signal` signal only the tasks of job steps, and the ranks of mpirun are not tasks.
# An idle job step passes those signals on to this script.
# shellcheck disable=SC2016
srun --job-name=signal-sentinel --mpi=none --nodelist="$SLURMD_NODENAME" --nodes=1 --ntasks=1 --ntasks-per-node=1 --mem=0 --gres=none \
  sh -c 'for signal in INT HUP TERM USR1 USR2; do trap "kill -s $signal $0" $signal; done
    while kill -0 "$0"; do sleep 1; done' $$ &>/dev/null &
disown
