#!/bin/bash
# A training as a job of Slurm, written by `lockstep slurm`: submit it with sbatch.
#SBATCH --job-name=sweep
#SBATCH --output=%x-%A_%a.out
#SBATCH --open-mode=append          # a requeued job would empty its log
#SBATCH --requeue                   # stopped, preempted or broken, it goes on from its newest checkpoint
#SBATCH --signal=B:USR1@120         # seconds before the time limit; it comes up to a minute earlier
#SBATCH --nodes=2
#SBATCH --ntasks-per-node=4
#SBATCH --cpus-per-task=8
#SBATCH --gpus-per-node=4
#SBATCH --time=4:00:00
#SBATCH --array=0-2

# First of all, for a signal that is not caught ends this script and with it the job.
training='' warned=''
trap 'warned=1; [ -z "$training" ] || kill -USR1 "$training"' USR1 USR2 # time is nearly up: the ranks save and stop
trap : TERM # cancelled, preempted or out of time: Slurm tells the ranks itself

program=(lockstep)
recipe=recipe.yaml
run=runs/sweep-$SLURM_ARRAY_JOB_ID
cpus=${SLURM_CPUS_PER_TASK:-1}
settings=(--set device.auto.threads="$cpus")
case $SLURM_ARRAY_TASK_ID in
  0) run+=/rate.peak=0.01 settings+=(--set rate.peak=0.01) ;;
  1) run+=/rate.peak=0.03 settings+=(--set rate.peak=0.03) ;;
  2) run+=/rate.peak=0.1 settings+=(--set rate.peak=0.1) ;;
esac
# Slurm does not count the ranks of a range of nodes (--nodes=2-4): SLURM_NTASKS may be that of another job, in which this one was
# submitted. A count given with --ntasks is at least one for each node.
most=$((SLURM_JOB_NUM_NODES * SLURM_NTASKS_PER_NODE))
ranks=${SLURM_NTASKS:-$most}
if ((ranks < SLURM_JOB_NUM_NODES || ranks > most)); then ranks=$most; fi
# --cpus-per-task: srun does not take it over from sbatch. --kill-on-bad-exit: a rank that dies ends the others.
launch=(srun --mpi=pmix --ntasks="$ranks" --cpus-per-task="$cpus" --kill-on-bad-exit=1)
# A node that died keeps the sockets of PMIx by job and step, and a requeued job counts its steps from 0 again: empty ones move it on.
for ((i = 0; i < ${SLURM_RESTART_COUNT:-0} % 10; i++)); do srun --mpi=none true; done

# Modules, where the program was built with some:
#module load gcc openmpi
# In a container the ranks run the program of its image:
#program=(apptainer exec --nv --bind "$PWD" lockstep.sif lockstep)                              # Apptainer
#launch+=(--container-image=lockstep.sqsh --container-mounts="$PWD" --container-workdir="$PWD")  # enroot and pyxis, with srun

# The first start copies the recipe, so that later edits do not reach a requeued job.
snapshot=$run/job-$SLURM_JOB_ID.yaml
if [ -f "$recipe" ] && [ ! -s "$snapshot" ]; then
  { mkdir -p -- "$run" && cp -- "$recipe" "$snapshot"; } || exit 2
fi
[ ! -s "$snapshot" ] || recipe=$snapshot

say() { echo "$(date '+%F %T') $*"; }
newest() { # without symbolic links: the highest step
  readlink "$run/checkpoints/latest" || find "$run/checkpoints/" -maxdepth 1 -name 'step-*' -printf '%f\n' 2>/dev/null | sort -V | tail -n 1 | grep .
}

# Starts that brought no newer checkpoint, this one included. A requeued job keeps its number and so finds its run directory again.
before=$(newest) starts=1
if [ "${SLURM_RESTART_COUNT:-0}" -gt 0 ]; then
  last=1 old=''
  [ ! -f "$run/.starts" ] || read -r last old <"$run/.starts"
  [ "$before" != "$old" ] || starts=$((last + 1))
  mkdir -p "$run"
fi
[ ! -d "$run" ] || echo "$starts $before" >"$run/.starts"

# The job is requeued, unless it stands still or Slurm ends it for another reason than time: it was cancelled, or Slurm requeues it.
again() {
  if [ "$starts" -ge 3 ] && [ "$(newest)" = "$before" ]; then
    say "three starts brought no newer checkpoint: a person has to look"
    exit 78
  fi
  job=${SLURM_ARRAY_JOB_ID:+${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID}
  job=${job:-$SLURM_JOB_ID}
  if scontrol show job "$job" | grep -qE 'JobState=RUNNING|Reason=TimeLimit'; then
    scontrol requeue "$job" && sleep 60 # Slurm ends this script while it sleeps
  fi
  exit 75 # where RequeueExit names this code, Slurm requeues the job itself
}

say "job $SLURM_JOB_ID on $SLURM_JOB_NODELIST, restart ${SLURM_RESTART_COUNT:-0}: $run from ${before:-the beginning}"
if [ -n "$warned" ] || [ "$starts" -gt 3 ]; then again; fi
outcome() { stat -c %y "$run/outcome.json" 2>/dev/null; }
old_outcome=$(outcome)
"${launch[@]}" "${program[@]}" train "$recipe" --run-dir "$run" --resume "${settings[@]}" &
training=$!
while kill -0 "$training" 2>/dev/null; do # not `wait`: a signal that comes meanwhile can cost bash the exit code
  sleep 1
  if [ -n "$warned" ] && ((++warned % 10 == 0)); then kill -USR1 "$training"; fi # a launcher may miss it while it starts
done
wait "$training"
code=$?
# Of several ranks launchers may report one that they killed; the run directory holds how the run ended.
if [ "$(outcome)" != "$old_outcome" ]; then
  true_code=$(sed -n 's/.*"exit_code": *\([0-9][0-9]*\).*/\1/p' "$run/outcome.json")
  code=${true_code:-$code}
fi
# mpirun may say 0 when it lost a node. Each start writes its outcome anew; the summary may be that of a shorter training.
if [ "$code" = 0 ] && ! grep -qs '"status": "done"' "$run/outcome.json"; then code=4; fi
say "ended with $code; newest checkpoint: $(newest || echo none)"
case $code in
  0 | 2 | 3 | 5 | 6 | 7) exit "$code" ;; # done; or configuration, data, device, checkpoint, diverged: it would come again
  *) again ;; # stopped in time (75), or a rank, a node or the network died
esac
