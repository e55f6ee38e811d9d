#!/usr/bin/env bash
# on_slurm.sh WORK: runs under tests/cluster/slurm.sh. WORK is the directory of run.sh.
# With each MPI library and launcher, a job on two nodes must use that library and compute the same weights.
set -euo pipefail
work=$1
cd "$SLURM_LAB/home"
recipe="quickstart --set model.name=mlp --set rate.peak=0.001 --set train.epochs=1 --set batch.global=512"
warning="uses the MPI library of a pip package"

fail() { cat "$2" && echo "on_slurm.sh: $1" >&2 && exit 1; }

# job NAME LIBRARY SETUP OPTION...: submits it after SETUP, and waits for it.
job() {
  user "$3 && lockstep slurm $recipe --nodes 2 --time 2 --run-dir $1 --output=$1.out ${*:4} --submit" >/dev/null
  local deadline=$((SECONDS + 180))
  while [ -n "$(squeue --noheader)" ] && [ $SECONDS -lt $deadline ]; do sleep 0.5; done
  grep -qF "$expected" "$1/summary.json" || fail "the job $1 did not finish with $expected" "$1.out"
  grep -qF "$2" "$1.out" || fail "the job $1 did not use $2" "$1.out"
  ! grep -F "$warning" "$1.out" || fail "the job $1 did not use the fallback, but has its warning" "$1.out"
  echo "$1: $(grep -om1 'mpi ([^,]*' "$1.out" | cut -c6-), $expected"
}

export USER_PATH=$work/venv/bin
user "timeout 200 lockstep train $recipe -n 2 --run-dir local" >local.out 2>&1 || fail "the local run failed" local.out
expected=$(grep -oE '"parameter_hash": *"[0-9a-f]+"' local/summary.json)
for launcher in auto mpirun; do
  job "openmpi-$launcher" "Open MPI 4" true --launcher $launcher
  job "mpich-$launcher" MPICH "PATH=$work/mpich:\$PATH" --launcher $launcher
  job "pip-$launcher" "Open MPI 5" "export LOCKSTEP_LIBMPI=$work/venv/lib/libmpi.so.40" --launcher $launcher
done

user "timeout 200 salloc -Q -N 2 mpirun -n 2 --map-by node lockstep train $recipe --run-dir fallback" >fallback.out 2>&1 ||
  fail "the job with the environment's mpirun failed" fallback.out
[ "$(grep -cF "$warning" fallback.out)" = 1 ] || fail "the fallback on two nodes must warn once" fallback.out
grep -F "$warning" fallback.out

# Without a process manager, each task would be a job of its own.
if user "PATH=$work/mpich:\$PATH timeout 200 srun --mpi=none -N 2 lockstep train $recipe --run-dir copies" >copies.out 2>&1; then
  fail "independent copies have trained" copies.out
fi
grep -m1 "Slurm started 2 tasks but MPI sees 1" copies.out || fail "the error does not name the mismatch" copies.out
