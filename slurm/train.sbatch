#!/bin/bash
# shellcheck disable=SC2034 # The runtime on the last line reads the variables.
# Template of a training job whose ranks are started by srun.
# Copy it, edit the #SBATCH lines and the variables, and submit it with sbatch. The job saves a checkpoint before its
# time limit, survives failed ranks and nodes, and requeues itself until training is complete.
# `lockstep slurm` generates a self-contained script instead, and also checks the config against the job.
#SBATCH --job-name=train
#SBATCH --nodes=2
#SBATCH --ntasks-per-node=4         # one rank per GPU
#SBATCH --gpus-per-node=4
#SBATCH --cpus-per-task=8
#SBATCH --time=4:00:00
#SBATCH --output=%x-%j.out
#SBATCH --open-mode=append          # keep the log when the job is requeued
#SBATCH --requeue                   # resume from the latest checkpoint after a timeout, preemption or failure
#SBATCH --signal=B:USR1@120         # seconds before the time limit; allow twice the time of a save, plus 60

# Keep these first: an uncaught signal would terminate this script and the job.
warned='' terminated=''
trap 'warned=1' USR1 USR2
trap 'terminated=1' TERM

# Load modules and activate environments here.

# ---- What to train.
program=(lockstep)
recipe=recipe.yaml                  # copied at the first start, so later edits do not affect a requeued job
run=runs/train-$SLURM_JOB_ID        # the run directory; a requeued job keeps its ID
settings=(--set device.auto.threads="${SLURM_CPUS_PER_TASK:-1}")
doctor=''                           # 1: run `lockstep doctor` before training

# NCCL carries the gradients, so MPI can use TCP. Under UCX, Open MPI aborts a rank that sends to a lost node before it
# can save. Remove these lines for CPU jobs and for relaxed synchronisation, where MPI needs the fast network.
if [ -z "${OMPI_MCA_pml:-}" ]; then
  export OMPI_MCA_pml=ob1 OMPI_MCA_btl=${OMPI_MCA_btl:-^ofi,openib,uct,usnic} OMPI_MCA_coll=${OMPI_MCA_coll:-^hcoll,ucc}
fi

# ---- Launch, supervise and requeue. To read that code, run `lockstep slurm --print-runtime srun`.
srun_options=()                     # further options of srun
runtime=$("${program[@]}" slurm --print-runtime srun) || exit 2
eval "$runtime"
