#!/bin/bash
# shellcheck disable=SC2006,SC2016,SC2034,SC2154,SC2317 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

# ---- The job. Lockstep's supervisor decides when to launch, requeue or give up, and requests these calls to Slurm.
# This part uses backquotes, because bash 5.2 fails if a trapped signal arrives while it parses the other form.
say() { printf '%(%F %T)T %s\n' -1 "$*"; }
job=${SLURM_ARRAY_JOB_ID:+${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID}
job=${job:-$SLURM_JOB_ID}
launcher='' sentinel='' last_nodes='' has_lost_node=''
takes_nothing=(--overlap --mem=0 --gres=none --cpu-bind=none) # for the steps that run next to the ranks
# Stop signals must not kill a program that has no handlers yet, or a container runtime.
ignoring_stops=(sh -c 'trap "" INT HUP TERM USR1 USR2; exec "$@"' sh)

if ((${SLURM_GPUS_ON_NODE:-0} > node_gpus && ${SLURM_GPUS_ON_NODE:-0} > node_ranks)); then
  say "the job holds $SLURM_GPUS_ON_NODE GPUs on this node for $node_ranks rank(s);" \
    "to start a rank for each, use --gpus-per-node $SLURM_GPUS_ON_NODE"
fi

request_exit() { exit "$1"; } # if RequeueExit in slurm.conf lists the code, Slurm requeues the job itself
request_sleep() { sleep "$1"; }
request_warn() { kill -USR1 "$launcher" 2>/dev/null; }
request_scontrol() { reply_text=`trap '' INT HUP TERM USR1 USR2 && scontrol "$@" 2>&1`; } # a requeue signals this job
request_probe() { reply_text=`start_probes "$@"`; }

start_probes() { # SECONDS COUNT:NODES...
  for step in "${@:2}"; do
    timeout --foreground -s KILL "$1" srun --job-name=probe --mpi=none --nodelist="${step#*:}" --nodes="${step%%:*}" \
      --ntasks="${step%%:*}" --quiet --ntasks-per-node=1 "${takes_nothing[@]}" \
      sh -c 'cd "$0" && echo "$SLURMD_NODENAME $(uname -n)"' "$PWD" &
  done
}

# A step that has lost a node holds its cores and GPUs until Slurm marks that node as down, so the next launch overlaps it.
# Before 26.05.3, Slurm can give an overlapping step too few GPUs. The launch must then wait instead.
can_overlap() {
  ((node_gpus > 0)) || return 0
  timeout --foreground -s KILL 60 srun --job-name=gpus --mpi=none --nodelist="$nodes" --nodes="$count" --ntasks="$count" --quiet \
    --ntasks-per-node=1 --overlap --cpu-bind=none sh -c 'IFS=,; set -- $SLURM_STEP_GPUS; [ $# -ge "$0" ]' "$node_gpus" 2>/dev/null
}

request_launch() { # RELAUNCH RANKS COUNT NODES ARGUMENT...; a count of 0 means the whole allocation
  export LOCKSTEP_RELAUNCH=$1 LOCKSTEP_LAUNCH_TIME=${EPOCHREALTIME:-}
  ranks=$2 count=$3 nodes=$4
  prepare_launch
  [ "$nodes" = "${last_nodes:-$nodes}" ] || has_lost_node=1
  last_nodes=$nodes
  if [ -n "$has_lost_node" ] && can_overlap; then
    launch=(env SLURM_OVERLAP=1 "${launch[@]}")
  elif [ -n "$has_lost_node" ]; then
    say "an overlapping job step would not get all GPUs: waiting until Slurm has ended the last step"
  fi
  # setsid: `scancel --full` signals the process group of this script, and srun kills the ranks on SIGTERM.
  setsid "${launch[@]}" env "${rank_variables[@]}" "${ignoring_stops[@]}" "${wrapper[@]}" "${@:5}" &
  launcher=$!
}

kill_tree() { # spares the helper process of srun, which then cancels the job step
  local child children=''
  grep -qsx srun "/proc/$1/comm" || children=`pgrep -P "$1"`
  kill -KILL "$1"
  for child in $children; do kill_tree "$child"; done
}
request_reap() { # bash can lose the exit code if a signal interrupts `wait`, so the launcher must have ended first
  local process=$launcher
  launcher=''
  if kill -0 "$process"; then kill_tree "$process"; fi
  wait "$process"
} 2>/dev/null

# With --no-kill, Slurm 22.05 leaves a job idle until its time limit if this host dies. A task on another node then requeues it.
request_sentinel() { # SECONDS [NODE]
  [ -z "$sentinel" ] || kill -KILL "$sentinel" 2>/dev/null
  sentinel=''
  [ $# = 2 ] || return 0
  # The ID is ambiguous only if it is also that of the array. In other jobs, the array's variables may be inherited.
  local own=$SLURM_JOB_ID
  [ "$own" != "${SLURM_ARRAY_JOB_ID:-}" ] || own=$job
  srun --job-name=sentinel --mpi=none --nodelist="$2" --nodes=1 --ntasks=1 --ntasks-per-node=1 "${takes_nothing[@]}" sh -c 'trap "" USR1 USR2
    while sleep "$2"; do
      nodes=$(squeue --noheader --jobs="$0" --states=RUNNING --format=%N) && [ -n "$nodes" ] &&
        nodes=$(scontrol show hostnames "$nodes") && ! echo "$nodes" | grep -qxF "$1" && scontrol requeue "$0"
    done >/dev/null 2>&1' "$own" "$SLURMD_NODENAME" "$1" &>/dev/null &
  sentinel=$!
  disown
}

on_this_node=(--mpi=none --nodelist="${SLURMD_NODENAME:-}" --nodes=1 --ntasks=1 --ntasks-per-node=1 "${takes_nothing[@]}")
# If the lockstep that wrote this script does not run on this node, the one in the image takes its place.
if [ -n "$container_runtime" ] && ! "${ignoring_stops[@]}" "${supervisor[@]}" job-supervisor &>/dev/null; then
  case $container_runtime in
    apptainer)
      if [ -e /dev/kfd ]; then gpus=--rocm; else gpus=--nv; fi
      supervisor=(apptainer exec "$gpus" --bind "$mounts" "$image" lockstep)
      wrapper=("${supervisor[@]}") program=('') relay=1 ;; # '': the wrapper's executable
    pyxis) supervisor=(srun --job-name=supervisor "${on_this_node[@]}" "${pyxis[@]}" "${ignoring_stops[@]}" lockstep) ;;
  esac
fi
# Preemption and `scancel --signal` signal only the tasks of job steps. An idle one passes those signals on to this script.
if [ -n "$relay" ]; then
  srun --job-name=signal-sentinel "${on_this_node[@]}" sh -c '
    for signal in INT HUP TERM USR1 USR2; do trap "kill -s $signal $0" $signal; done
    while kill -0 "$0"; do sleep 1; done' $$ &>/dev/null &
  disown
fi

trap : PIPE # in case the supervisor dies
coproc setsid "${ignoring_stops[@]}" "${supervisor[@]}" job-supervisor id="$SLURM_JOB_ID" name="$job" \
  restart="${SLURM_RESTART_COUNT:-0}" node_list="${SLURM_JOB_NODELIST:-}" batch_node="${SLURMD_NODENAME:-}" \
  nodes="$SLURM_JOB_NUM_NODES" tasks="${SLURM_NTASKS:-}" tasks_per_node="${SLURM_NTASKS_PER_NODE:-}" \
  probe_s="${LOCKSTEP_PROBE_S:-4}" run="$run" checkpoints="$checkpoints" doctor="$doctor" \
  "${node_counts[@]/#/node_count=}" "${program[@]/#/program=}" "${train[@]/#/train=}" "${check[@]/#/check=}"
while IFS= read -r line 2>/dev/null <&"${COPROC[0]:--}"; do
  if [[ $line != '>> '* ]]; then # not a request
    say "$line"
    continue
  fi
  read -ra request <<<"${line#>> }"
  reply_text=''
  "request_${request[0]}" "${request[@]:1}"
  reply=">> $?${warned:+ warned}${terminated:+ terminated}"
  if kill -0 "$launcher" 2>/dev/null; then reply+=' running'; fi
  printf '%s\n' "$reply_text" "$reply" >&"${COPROC[1]:-2}"
done
say "lost the job's supervisor, which needs Lockstep 0.6 or later on this node or in the container: ${supervisor[*]}"
request_warn && wait "$launcher" # let the ranks save
[ -z "$terminated" ] || exit 75
exit 78
