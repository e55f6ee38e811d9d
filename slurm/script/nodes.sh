#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

# ---- Nodes. The ranks run on the `active` nodes; the others are spares. `lost` nodes failed in the last launch, and
# `unfit` nodes are never used again. `dead` nodes missed a long probe at startup, or a short one after the ranks reported them.
# `flaky` nodes are unfit only until the job is requeued.
say() { echo "$(date '+%F %T') $*"; }
commas() { local IFS=,; echo "$*"; }
scontrol() { # retries while the controller is busy or unreachable, but not if it refuses
  local pause error
  for pause in 1 2 4 8 0; do
    { error=$(command scontrol "$@" 2>&1 >&3); } 3>&1 && return 0
    echo "$error" >&2
    grep -qiE 'timed out|unable to contact|zero bytes|communication|standby|try again|temporarily' <<<"$error" || break
    sleep "$pause"
  done
  return 1
}
job=${SLURM_ARRAY_JOB_ID:+${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID}
job=${job:-$SLURM_JOB_ID}
job_field() { scontrol show job "$job" | sed -n "s/^\(.* \)\?$1=\([^ ]*\).*/\2/p" | grep -m 1 -vx '(null)'; }
job_nodes() { scontrol show hostnames "$(job_field NodeList || echo "$SLURM_JOB_NODELIST")"; } # Slurm removes nodes that are down
per_node=$SLURM_NTASKS_PER_NODE probe_s=${LOCKSTEP_PROBE_S:-4}
[[ $probe_s =~ ^[1-9][0-9]{0,3}$ ]] || { say "LOCKSTEP_PROBE_S must be a whole number of seconds from 1 to 9999, got '$probe_s'" && exit 2; }
long_probe_s=$((5 * probe_s))
active=() lost=() unfit=() dead=() flaky=() suspect=''
declare -A node_of=() # by host name

# without "A B" NODE...: prints the nodes other than A and B.
without() {
  local node omit=" $1 "
  for node in "${@:2}"; do [[ $omit == *" $node "* ]] || echo "$node"; done
}

# probe SECONDS NODE...: sets `silent` to the nodes that cannot run a task that sees the working directory. Slurm itself needs minutes to
# notice. A dead node can block a whole job step, so each round divides the nodes that have not responded among up to 16 steps.
probe() {
  local size first group node host responded
  silent=("${@:2}")
  while ((${#silent[@]} > 0)); do
    size=$(((${#silent[@]} + 15) / 16)) responded=''
    while read -r node host; do
      [ -z "$host" ] || { responded+=" $node" && node_of[$host]=$node; }
    done < <(
      for ((first = 0; first < ${#silent[@]}; first += size)); do
        group=("${silent[@]:first:size}")
        # shellcheck disable=SC2016
        timeout --foreground -s KILL "$1" srun --job-name=probe --mpi=none --nodelist="$(commas "${group[@]}")" --nodes="${#group[@]}" \
          --ntasks="${#group[@]}" --quiet --ntasks-per-node=1 sh -c 'cd "$0" && echo "$SLURMD_NODENAME $(uname -n)"' "$PWD" &
      done
      wait
    )
    mapfile -t silent < <(without "$responded" "${silent[@]}")
    if ((size == 1)) || [ -z "$responded" ]; then break; fi
  done
}

short_probe() { probe "$probe_s" "$@"; }
long_probe() { # for nodes that missed a short probe; if one responds, that probe is too short for this site
  probe "$long_probe_s" "$@"
  ((${#silent[@]} == $#)) || probe_s=$((2 * probe_s < long_probe_s ? 2 * probe_s : long_probe_s))
}

drop_silent() {
  ((${#silent[@]} == 0)) || say "no response from $(commas "${silent[@]}")"
  mapfile -t active < <(without "${silent[*]}" "${active[@]}")
}

# Trims `active` to the largest node count that the config supports, and sets `ranks`. Fails if there are too few nodes.
fit_nodes() {
  local count
  for count in "${node_counts[@]}"; do
    ((count <= ${#active[@]})) || continue
    active=("${active[@]:0:count}") ranks=$((count * per_node)) subset=1
    ((count == SLURM_JOB_NUM_NODES && ${#node_counts[@]} == 1)) || return 0
    # With a node range Slurm does not set SLURM_NTASKS, so it may be inherited from the job that submitted this one.
    if ((${SLURM_NTASKS:-0} >= count && ${SLURM_NTASKS:-0} < ranks)); then ranks=$SLURM_NTASKS; fi
    subset=''
    return 0
  done
  return 1
}

# add_nodes COUNT PROBE "A B": if fewer than COUNT nodes are active, adds all others that respond, except A and B.
add_nodes() {
  local others
  ((${#active[@]} < $1)) || return 0
  mapfile -t others < <(job_nodes)
  mapfile -t others < <(without "${active[*]} ${unfit[*]} $3" "${others[@]}")
  "$2" "${others[@]}"
  active+=("${others[@]}")
  drop_silent
  mapfile -t lost < <(without "${active[*]}" "${lost[@]}")
  mapfile -t dead < <(without "${active[*]}" "${dead[@]}")
}

refill() { # to $1 nodes: with spares, else with nodes that are only slow
  add_nodes "$1" short_probe "${lost[*]}"
  add_nodes "$1" long_probe "${dead[*]}"
}

# Chooses the nodes of the next launch. Waits for dead nodes only if the job would be requeued without them.
replace_nodes() {
  mapfile -t active < <(without "${unfit[*]}" "${active[@]}")
  refill "${node_counts[0]}"
  ((${#dead[@]} == 0)) || add_nodes "${node_counts[-1]}" long_probe ''
  fit_nodes
}

# With --no-kill, Slurm 22.05 leaves a job idle until its time limit if this host dies. A task on another node then requeues it.
start_sentinel() {
  local node nodes
  ((SLURM_JOB_NUM_NODES > node_counts[-1] || ${#node_counts[@]} > 1)) || return 0
  [ -z "${sentinel:-}" ] || kill -KILL "$sentinel" 2>/dev/null
  mapfile -t nodes < <(job_nodes)
  node=$(without "$SLURMD_NODENAME ${lost[*]}" "${nodes[@]}" "${active[@]}" | tail -n 1) sentinel=''
  [ -n "$node" ] || return 0
  # shellcheck disable=SC2016
  srun --job-name=sentinel --mpi=none --nodelist="$node" --nodes=1 --ntasks=1 --ntasks-per-node=1 sh -c 'trap "" USR1 USR2
    while sleep "$2"; do
      nodes=$(squeue --noheader --jobs="$0" --states=RUNNING --format=%N) && [ -n "$nodes" ] &&
        nodes=$(scontrol show hostnames "$nodes") && ! echo "$nodes" | grep -qxF "$1" && scontrol requeue "$0"
    done >/dev/null 2>&1' "$job" "$SLURMD_NODENAME" $((6 * probe_s)) &>/dev/null &
  sentinel=$!
  disown
}

# Retires a node, and lists it for `lockstep slurm` to exclude from later jobs.
record_gpu_fault() {
  local node=$1 state=${XDG_STATE_HOME:-$HOME/.local/state}/lockstep
  say "GPU hardware fault on $node"
  unfit+=("$node")
  mkdir -p "$state" && echo "$node $(date +%s) GPU hardware fault in job $job" >>"$state/bad-nodes"
}
