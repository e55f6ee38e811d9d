#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

# ---- The job: launch until training is complete.
# Counts consecutive launches without a new checkpoint, including this one. A requeued job keeps its ID, and therefore its run directory.
count_start() {
  local last=1 old=''
  before=$(progress) starts=1
  if ((${SLURM_RESTART_COUNT:-0} + LOCKSTEP_RELAUNCH > 0)); then
    [ ! -f "$run/.starts" ] || read -r last old <"$run/.starts"
    [ "$before" != "$old" ] || starts=$((last + 1))
  fi
  echo "$starts $before" >"$run/.starts"
}

require_progress() {
  if [ -s "$run/.repeated" ]; then # written by `lockstep run`
    say "not requeuing: $(<"$run/.repeated")"
    exit 78
  fi
  if [ "$starts" -ge 3 ] && [ "$(progress)" = "$before" ]; then
    say "no new checkpoint after three launches: not requeuing; $no_progress_hint"
    exit 78
  fi
}

# Requeues the job, unless it makes no progress, was cancelled, or is already being requeued by Slurm.
requeue() {
  require_progress
  mapfile -t unfit < <(without "${flaky[*]}" "${unfit[@]}")
  if scontrol show job "$job" | grep -qE 'JobState=RUNNING|Reason=TimeLimit' && (
    trap '' TERM
    scontrol requeue "$job" || { say "Slurm did not requeue the job; to continue it, run: lockstep slurm --run-dir $(printf %q "$run") --submit" && exit 1; }
    ((${#unfit[@]} > 0)) || exit 0
    excluded=$(job_field ExcNodeList) # can be changed only while the job is pending
    scontrol update JobId="$job" ExcNodeList="${excluded:+$excluded,}$(commas "${unfit[@]}")" || true
  ); then
    for _ in {1..60}; do [ -n "$terminated" ] || sleep 1; done
  fi
  exit 75 # if RequeueExit in slurm.conf lists this code, Slurm requeues the job itself
}

# Sets `code` to 0 if the active nodes pass. Exits if other nodes would not help.
check_nodes() {
  local report=$run/doctor.json verdict=$run/.doctor known=${#unfit[@]} node
  rm -f -- "$report" "$verdict"
  run_doctor --run-dir "$run" --json "$report" --verdict "$verdict" --time-limit 300
  if [ ! -s "$verdict" ]; then
    ((code != 0)) || code=4
  elif grep -qx fit=true "$verdict"; then
    code=0
  else
    code=77
    while read -r node; do unfit+=("$node"); done < <(sed -n 's/^exclude=//p' "$verdict")
    ((${#unfit[@]} > known)) || ((${#lost[@]} > 0)) || lost_at_startup ||
      { say "exited with code 77: lockstep doctor found a problem that other nodes would not fix; see above, or $report" && exit 77; }
  fi
}

train() {
  run_training
  # mpirun may return 0 after losing a node. summary.json is no proof either: it may be from an earlier, shorter run.
  if [ "$code" = 0 ] && [ "$(outcome status)" != 'done' ]; then code=4; fi
}

# Classifies the host that the ranks reported, if any, after the nodes were probed.
handle_failed_host() {
  local previous=$suspect count=${#active[@]}
  suspect=${1:+${node_of[$1]:-${1%%.*}}}
  [ -n "$suspect" ] || return 0
  if ((code == 77)) && [ -n "${node_of[$1]:-}" ]; then
    record_gpu_fault "$suspect"
  elif [[ " ${active[*]} " != *" $suspect "* ]]; then
    dead+=("$suspect")
  elif ((${#lost[@]} == 0)) && [ "$suspect" = "$previous" ] && [ "$(progress)" = "$before" ]; then
    refill $((count + 1))
    ((${#active[@]} > count)) || return 0
    say "$suspect failed twice without a new checkpoint: replacing it with a spare"
    unfit+=("$suspect") flaky+=("$suspect")
  fi
}

mkdir -p -- "$run" || exit 2
rm -f -- "$run/.repeated"
export LOCKSTEP_RELAUNCH=0
mapfile -t active < <(scontrol show hostnames "$SLURM_JOB_NODELIST")
fit_nodes || { say "the job has ${#active[@]} node(s), but needs at least ${node_counts[-1]}" && exit 2; }
count_start
say "job $SLURM_JOB_ID on $SLURM_JOB_NODELIST, restart ${SLURM_RESTART_COUNT:-0}: $run from $(newest || echo the beginning)"
while [ -z "$warned$terminated" ] && ((starts <= 3)); do
  code=0 retired=${#unfit[@]}
  start_sentinel
  [ -z "$doctor" ] || check_nodes
  if ((code == 0)); then
    [ -z "$warned$terminated" ] || break
    doctor=''
    train
  fi
  say "exited with code $code; latest checkpoint: $(newest || echo none)"
  if is_final; then exit "$code"; fi
  ((code != 73 && code != 75)) || break # the run directory is in use, or training stopped cleanly
  [ -z "$warned$terminated" ] || break

  # A rank, node or link failed. Probe all nodes, because the rank that reported it may be the one that was cut off.
  short_probe "${active[@]}"
  lost+=("${silent[@]}")
  drop_silent
  handle_failed_host "$(outcome failed_host)"
  ((${#unfit[@]} > retired)) || require_progress # retiring a node is progress too
  replace_nodes || { say "too few healthy nodes: ${#active[@]} of at least ${node_counts[-1]}" && break; }
  rm -f -- "$run"/.rescue-*
  LOCKSTEP_RELAUNCH=$((LOCKSTEP_RELAUNCH + 1))
  if ((${#unfit[@]} == retired)) || [ "$(progress)" != "$before" ]; then count_start; fi
  say "relaunch $LOCKSTEP_RELAUNCH on $(scontrol show hostlist "$(commas "${active[@]}")"): $run from $(newest || echo the beginning)"
done
requeue
