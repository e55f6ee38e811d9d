#!/usr/bin/env python3
"""slurm_ranks.py LOCKSTEP [TEXT]: `-n` in the allocations that people make; only those whose name
has TEXT.

tests/cluster/slurm.sh --nodes 2 --cores 8 --gpus 2 -- python3 tests/cluster/slurm_ranks.py
build/release/lockstep
"""

import os
import re
import sys
from pathlib import Path

from slurm_rows import HOME, prepare, user

# Stands in for Python: prints the node, the CPUs and the GPUs of a rank, and the size of its input.
SHOW = (
    '#!/bin/sh\necho "rank $(uname -n) ${SLURM_CPUS_PER_TASK:--} ${SLURM_GPUS_ON_NODE:--} $(wc '
    '-c)"\n'
)
RUN = "$L run --python ./show.sh"
TRAIN = "$L train q.yaml --set device=cpu --set debug.step_ms=100"
# Sends a signal to the command once it trains.
STOP = """{train} -n 2 --run-dir {name} >{name}.log 2>&1 &
until grep -qs 'step  *3/' {name}.log; do sleep 0.2; done
{kill}; wait $!; echo code=$?; cat {name}.log {name}/outcome.json; ls {name}/checkpoints"""
VICTIM = (
    "srun --overlap --mpi=none -N1 -n1 -w n2 sh -c 'for p in $(pgrep -f \"^[^ ]*lockstep "
    'train.*killed"); do'
)
VICTIM += " ! grep -qa SLURM_PROCID=1 /proc/$p/environ || kill -9 $p; done'"


def batch(options: str) -> str:
    return f"sbatch --wait --quiet --output out {options} job.sh; cat out"


def salloc(options: str, inner: str = "") -> str:
    return f"echo in | salloc --quiet {options} {inner} ./job.sh 2>&1"


def stop(name: str, kill: str, options: str = "") -> str:
    return STOP.format(train=f"{TRAIN} {options}", name=name, kill=kill)


# Name, allocation, command, and the sorted lines of SHOW.
LAYOUTS = [
    ("the job's own tasks", batch("-N2 --ntasks-per-node=1 -c3"), "-n 2", ["n1 3 - 0", "n2 3 - 0"]),
    ("a job for torchrun", batch("-n1 -c8 --gres=gpu:2"), "--nproc-per-node=gpu", ["n1 4 2 0"] * 2),
    ("GPUs per task", batch("-n1 -c8 --gpus-per-task=2"), "-n gpu", ["n1 4 2 0"] * 2),
    (
        "one of two nodes",
        batch("-N2 --ntasks-per-node=1 -c4"),
        "--nproc-per-node=2",
        ["n1 2 - 0"] * 2,
    ),
    ("more ranks than CPUs", batch("-n1"), "-n 3", ["n1 - - 0"] * 3),
    ("no exported variables", batch("-n2 --export=NONE"), "-n 2", ["n1 1 - 0"] * 2),
    (
        "GPUs from a login node",
        salloc("-N2 -c2 --gres=gpu:2"),
        "-n gpu",
        ["n1 1 2 0", "n1 1 2 3", *["n2 1 2 0"] * 2],
    ),
    (
        "an odd number",
        salloc("-N2 --ntasks-per-node=2"),
        "-n 3",
        ["n1 1 - 0", "n1 1 - 3", "n2 1 - 0"],
    ),
    (
        "in a step of one task",
        salloc("-n1 -c4 --gres=gpu:2", "srun"),
        "-n 2",
        ["n1 2 2 0", "n1 2 2 3"],
    ),
]
TWO_NODES = "-N2 --ntasks-per-node=1"
# The survivor notices the loss only after its step.
SLOW_SURVIVOR = "--set debug.step_ms=2500 --set sync.name=local_sgd --set sync.period=50"
KILLED = ["code=137", "rank 1 on n2 was killed", "latest"]
THREE_STEPS = f"{TRAIN} -n 2 --steps 3; echo code=$?"
TRAINED = ["ranks +2 ", "code=0"]
ON_TERMINAL = 'script -qec "srun -N2 --ntasks-per-node=1 --pty ./job.sh" /dev/null'
# From Slurm 23.11 on, sbatch exports a binding that would hide the other GPUs.
SEES_GPUS = (
    "sed 's/rank.*/sees $CUDA_VISIBLE_DEVICES\"/' show.sh >gpus.sh; chmod +x gpus.sh; $L run "
    "--python ./gpus.sh -n gpu q.yaml"
)
# Name, allocation, commands, and patterns of their output.
OUTCOMES = [
    ("every rank sees all GPUs", batch("-n2 --gpus-per-task=1"), SEES_GPUS, [r"(sees 0,1\n){2}"]),
    ("trains", batch(TWO_NODES), THREE_STEPS, TRAINED),
    ("trains in a step", salloc("-n1 -c2", "srun"), THREE_STEPS, TRAINED),
    (
        "trains in srun --pty",
        ON_TERMINAL,
        f"[ $SLURM_PROCID = 0 ] || exit 0\n{THREE_STEPS}",
        TRAINED,
    ),
    (
        "an error",
        batch(TWO_NODES),
        "$L train none.yaml -n 2; echo code=$?",
        ["config error", "code=2"],
    ),
    ("SIGINT", batch(TWO_NODES), stop("int", "kill -INT $!"), ["code=75", "SIGINT", "latest"]),
    ("SIGTERM", salloc(TWO_NODES), stop("term", "kill -TERM $!"), ["code=75", "SIGTERM", "latest"]),
    ("a killed rank", batch(TWO_NODES), stop("killed", VICTIM), KILLED),
    (
        "a killed rank and a slow survivor",
        batch(TWO_NODES),
        stop("killed-slow", VICTIM, SLOW_SURVIVOR),
        KILLED,
    ),
]


def output_of(allocation: str, commands: str) -> str:
    (HOME / "job.sh").write_text(f"#!/bin/bash\nexport L={HOME}/program\n{commands}\n")
    (HOME / "job.sh").chmod(0o755)
    return user(allocation + "; true")


def main() -> int:
    prepare(sys.argv[1])
    only = sys.argv[2] if len(sys.argv) > 2 else ""
    (HOME / "program").symlink_to(Path(sys.argv[1]).resolve())
    (HOME / "show.sh").write_text(SHOW)
    os.chmod(HOME / "show.sh", 0o755)
    wrong = 0

    def record(name: str, right: bool, output: str) -> None:
        nonlocal wrong
        wrong += not right
        print(f"right: {name}" if right else f"WRONG: {name}\n{output}", flush=True)

    for name, allocation, option, expected in LAYOUTS:
        if only in name:
            output = output_of(allocation, f"{RUN} {option} q.yaml")
            record(
                name, sorted(output.splitlines()) == ["rank " + each for each in expected], output
            )
    for name, allocation, commands, patterns in OUTCOMES:
        if only in name:
            output = output_of(allocation, commands)
            record(name, all(re.search(each, output) for each in patterns), output)
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
