#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

# ---- What the ranks run: `lockstep train`.
newest() { # the latest checkpoint; falls back to the highest step if there is no symlink
  readlink "$run/checkpoints/latest" || find "$run/checkpoints/" -maxdepth 1 -name 'step-*' -printf '%f\n' 2>/dev/null | sort -V | tail -n 1 | grep .
}
progress() { newest; } # changes with each new checkpoint
no_progress_hint='check the log above'

run_doctor() { run_ranks doctor "$recipe" "$@" "${settings[@]}"; }
run_training() { run_ranks train "$recipe" --run-dir "$run" --resume "${settings[@]}"; }

is_final() { # whether `code` ends the job
  case $code in
    0 | 2 | 3 | 6 | 7) ;; # finished, or an error that a retry cannot fix (config, data, checkpoint, divergence)
    5) ! retries_device_error ;;
    *) return 1 ;;
  esac
}
