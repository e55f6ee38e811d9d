#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

# ---- Nodes. The ranks run on the `active` nodes; the others are spares. `lost` nodes failed in the last launch, and
# `unfit` nodes are never used again.
say() { echo "$(date '+%F %T') $*"; }
commas() { local IFS=,; echo "$*"; }
job=${SLURM_ARRAY_JOB_ID:+${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID}
job=${job:-$SLURM_JOB_ID}
job_field() { scontrol show job "$job" | sed -n "s/^\(.* \)\?$1=\([^ ]*\).*/\2/p" | grep -m 1 -vx '(null)'; }
per_node=$SLURM_NTASKS_PER_NODE probe_s=${LOCKSTEP_PROBE_S:-5}
active=() lost=() unfit=()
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
    ((count == SLURM_JOB_NUM_NODES)) || return 0
    # With a node range Slurm does not set SLURM_NTASKS, so it may be inherited from the job that submitted this one.
    if ((${SLURM_NTASKS:-0} >= count && ${SLURM_NTASKS:-0} < ranks && ${#node_counts[@]} == 1)); then ranks=$SLURM_NTASKS; fi
    subset=''
    return 0
  done
  return 1
}

# Refills `active` from the job's other nodes, including lost ones that respond again. Waits longer before it gives up.
replace_nodes() {
  local seconds others
  mapfile -t active < <(without "${unfit[*]}" "${active[@]}")
  for seconds in "$probe_s" $((4 * probe_s)); do
    if ((${#active[@]} < node_counts[0])); then
      mapfile -t others < <(scontrol show hostnames "$(job_field NodeList)")
      mapfile -t others < <(without "${active[*]} ${unfit[*]} ${lost[*]}" "${others[@]}")
      probe "$seconds" "${others[@]}"
      active+=("${others[@]}")
      drop_silent
    fi
    if fit_nodes; then return 0; fi
    lost=()
  done
  return 1
}

# With --no-kill, Slurm 22.05 leaves a job idle until its time limit if this host dies. A task on another node then requeues it.
start_sentinel() {
  local node nodes
  ((SLURM_JOB_NUM_NODES > node_counts[-1] || ${#node_counts[@]} > 1)) || return 0
  [ -z "${sentinel:-}" ] || kill -KILL "$sentinel" 2>/dev/null
  mapfile -t nodes < <(scontrol show hostnames "$(job_field NodeList)")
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

# Retires the node with this host name, and lists it for `lockstep slurm` to exclude from later jobs.
record_gpu_fault() {
  local node=${node_of[$1]:-} state=${XDG_STATE_HOME:-$HOME/.local/state}/lockstep
  [ -n "$node" ] || return 0
  say "GPU hardware fault on $node"
  unfit+=("$node")
  mkdir -p "$state" && echo "$node $(date +%s) GPU hardware fault in job $job" >>"$state/bad-nodes"
}
