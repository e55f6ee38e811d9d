#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

# ---- One launch. The launcher keeps running after a failure, and may hang on a dead node, so this script decides when it is over.
# The ranks write .outcome, which has the main fields of outcome.json as KEY=VALUE lines.
outcome_time() { stat -c '%i %y' - 2>/dev/null <"$run/.outcome"; } # opens the file, because NFS caches attributes
outcome() { [ "$(outcome_time)" = "$old_outcome" ] || sed -n "s/^$1=//p" "$run/.outcome"; } # empty until this launch has written it

# Wraps each rank and records the first non-zero exit code, which a launcher that tolerates failures does not report.
# It hides a clean stop (75), after which Open MPI would hang. SIGPIPE from the socket of a dead peer must not kill a rank.
# shellcheck disable=SC2016
rank=(sh -c 'trap : INT HUP TERM USR1 USR2; trap "" PIPE
  "$@" && exit; code=$?; (set -C; echo $code >"$0") 2>/dev/null; [ $code = 75 ] || exit $code')

kill_tree() { # spares the helper process of srun, which then cancels the job step
  local child children=''
  grep -qsx srun "/proc/$1/comm" || children=$(pgrep -P "$1")
  kill -KILL "$1"
  for child in $children; do kill_tree "$child"; done
}

# The ranks cannot detect a lost node until they have connected. If no node responds, the controller is busy.
lost_at_startup() {
  short_probe "${active[@]}"
  ((${#silent[@]} < ${#active[@]})) || return 1
  long_probe "${silent[@]}"
  ((${#silent[@]} > 0)) && [ -z "$(outcome status)" ] && lost=("${silent[@]}") dead+=("${silent[@]}") && drop_silent
}

# Returns when the launcher has exited or should be killed. Polls, because bash can lose the exit code if a signal interrupts `wait`.
watch_launch() {
  local status tokens seconds=0 ending=0 rescue=0 next_probe=8
  while kill -0 "$launcher" 2>/dev/null; do
    sleep 1
    if [ -n "$warned" ] && ((++warned % 10 == 0)); then kill -USR1 "$launcher"; fi # resend: the launcher may miss it during startup
    tokens=("$run"/.rescue-*) # exists while a rank may still save a checkpoint; the listing also refreshes the NFS cache
    status=$(outcome status)
    if [ -e "$exit_file" ] || [ "${status:-running}" != running ]; then
      if [ -n "$status" ] && [ -e "${tokens[0]}" ] && ((++rescue < 900)); then continue; fi
      ending=$((ending + 1))
    fi
    case $status in
      failed) ((ending < 2)) || return ;; # time to print the error
      '') ((ending < 5)) || return ;;     # a rank exited during startup
      *) ((ending < 120)) || return ;;    # time to finish a step, or to shut down
    esac
    if [ -z "$status" ] && ((${#active[@]} > 1 && ++seconds >= next_probe)); then
      if lost_at_startup; then return; fi
      next_probe=$((2 * next_probe))
    fi
  done
}

# Runs `lockstep ARGUMENT...` on the active nodes, and sets `code`.
run_ranks() {
  exit_file=$run/.exit-$SLURM_JOB_ID-${SLURM_RESTART_COUNT:-0}-$LOCKSTEP_RELAUNCH old_outcome=$(outcome_time) lost=()
  prepare_launch
  "${launch[@]}" "${rank[@]}" "$exit_file" "${program[@]}" "$@" &
  launcher=$!
  watch_launch
  {
    if kill -0 "$launcher"; then kill_tree "$launcher"; fi
    wait "$launcher"
    code=$? launcher=''
    # The launcher may return 0, or the code of a rank that it killed. So may a rank's wrapper, with a code above 128.
    local recorded
    if recorded=$(grep -x '[0-9]\+' "$exit_file") && ((code == 0 || recorded < 128)); then code=$recorded; fi
    if recorded=$(outcome exit_code | grep -x '[0-9]\+'); then code=$recorded; fi
  } 2>/dev/null
  rm -f -- "$run/.exit-$SLURM_JOB_ID"-*
}

# An error that destroys the CUDA context is either a passing hardware fault, or a wrong kernel that fails again at the same step.
retries_device_error() {
  [ "$(outcome context_lost)" = true ] || return 1
  local previous=${context_lost_at:-}
  context_lost_at=$(progress || echo start)
  [ "$context_lost_at" != "$previous" ]
}
