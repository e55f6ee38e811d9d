#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

# ---- One launch. The launcher keeps running after a failure, and may hang on a dead node, so this script decides when it is over.
# The ranks write .outcome, which has the main fields of outcome.json as KEY=VALUE lines.
outcome_time() { stat -c '%i %y' - 2>/dev/null <"$run/.outcome"; } # opens the file, because NFS caches attributes
outcome() { [ "$(outcome_time)" = "$old_outcome" ] || sed -n "s/^$1=//p" "$run/.outcome"; } # empty until this launch has written it

# Wraps each rank; $0 is the exit file. It records the first non-zero exit code, which a launcher that tolerates failures does not report,
# and hides a clean stop (75), after which Open MPI would hang. SIGPIPE from the socket of a dead peer must not kill a rank.
# With proctrack/cgroup, Slurm signals only this shell. It forwards each signal and also writes it to the stop file, which rank 0 polls.
# Until the rank has installed its handlers it ignores these signals, and so does a container runtime that would die of them.
# A background command would ignore SIGINT and lose its standard input. That needs a descriptor which the launcher does not use (PMI_FD).
# Under srun --mpi=pmix, the exit of a node's last task can kill the whole step (comm/failure/pmix_keeper.h). After a failure, this
# shell therefore stays while another rank is alive and may still save.
# shellcheck disable=SC2016
rank=(sh -c 'export LOCKSTEP_STOP_FILE="$0.stop"
  forward() { kill -s $1 $!; [ -s "$0.stop" ] || echo $1 >>"$0.stop"; interrupted=1; }
  for signal in INT HUP TERM USR1 USR2; do trap "forward $signal 2>/dev/null" $signal; done
  trap "" PIPE
  ! env --default-signal=INT true 2>/dev/null || set -- env --default-signal=INT,QUIT sh -c "exec \"\$@\"" sh "$@"
  start() { trap "" TERM USR1 USR2; exec "$@"; }
  input=0; for fd in 3 4 5 6 7 8 9; do [ -e /dev/fd/$fd ] || [ ! -e /dev/fd/0 ] || input=$fd; done
  if [ $input = 0 ]; then start "$@" & else eval "{ start \"\$@\" <&$input $input<&- & } $input<&0"; fi
  while interrupted=; wait $!; code=$?; [ -n "$interrupted" ] && [ $code -gt 128 ]; do :; done
  [ $code != 0 ] || exit 0
  (set -C; echo $code >"$0") 2>/dev/null
  [ $code != 75 ] || exit 0
  group=$(cat /proc/self/cgroup | sed -En "s,^([0-9]+:memory|0:):(/.*/step_),\2,p")
  if cat "/sys/fs/cgroup$group/memory.events" "/sys/fs/cgroup/memory$group/memory.oom_control" 2>/dev/null | grep -q "^oom_kill [1-9]"; then
    [ -z "$group" ] || echo "lockstep: the job exceeded its memory limit on $(uname -n): raise --mem, or use fewer data loader workers" >&2
  fi
  case ${PMIX_NAMESPACE:-} in slurm.pmix.*) true >"$0.ended-$SLURM_PROCID" ;; *) exit $code ;; esac
  left=900
  while set -- "${0%/*}"/.rescue-* && [ -e "$1" ] && set -- "$0".ended-* && [ $# -lt $SLURM_STEP_NUM_TASKS ] && [ $((left -= 1)) -gt 0 ]; do
    sleep 1
  done
  exit $code')

# Passes a stop request on to the ranks. Only a change of the stop file counts, so it is touched until ranks that are still starting see it.
request_stop() {
  if [ -s "$stop_file" ]; then
    touch -- "$stop_file"
  elif [ -n "$terminated" ]; then
    echo TERM >>"$stop_file" # a launcher would kill the ranks on this signal
  elif [ -n "$warned" ]; then
    echo USR1 >>"$stop_file"
  fi
  # Also as a signal, in case the file system is full or slow.
  [ -z "$warned" ] || [ -n "${signalled:-}" ] || { signalled=1 && kill -USR1 "$launcher"; }
} 2>/dev/null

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
    request_stop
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
  exit_file=$(realpath -ms -- "$run")/.exit-$SLURM_JOB_ID-${SLURM_RESTART_COUNT:-0}-$LOCKSTEP_RELAUNCH
  stop_file=$exit_file.stop old_outcome=$(outcome_time) lost=()
  : >"$stop_file" # NFS would cache that it does not exist
  prepare_launch
  # setsid: `scancel --full` signals the process group of this script, and srun kills the ranks on SIGTERM.
  setsid "${launch[@]}" "${rank[@]}" "$exit_file" "${program[@]}" "$@" &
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
