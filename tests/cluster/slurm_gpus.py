#!/usr/bin/env python3
"""slurm_gpus.py LOCKSTEP [TEXT]: GPU jobs that lose a node, next to a job that has the cores near
half of their GPUs.

The DDP example is submitted from `srun --pty` with --gpus=8, and trains on simulated GPUs. Its
final weights must equal those of an undisturbed torchrun. The jobs are root's, whose Python may be
private. TEXT selects rows.

    node='--node 4,16,1,4,a100'
    tests/cluster/slurm.sh $node $node $node --set SlurmdTimeout=60 -- \\
        python3 tests/cluster/slurm_gpus.py build/release/lockstep
"""

import os
import re
import subprocess
import sys
from functools import partial
from pathlib import Path

from slurm_rows import HOME, LAB, MINE, PATIENCE_S, Job, Row, judge, until
from slurm_scripts import ROOT, as_root

SIMULATED = f"{ROOT}/tests/simulated_gpu/run"
STEPS = 200  # at one step per second, more than the faults take
START_S = 6 * PATIENCE_S  # eight ranks import PyTorch
# This script replaces Python. The first launch fails when the file `lost` appears.
SHOW = """#!/bin/sh
echo "launch $LOCKSTEP_RELAUNCH sees $CUDA_VISIBLE_DEVICES"
until [ -e lost ] && [ "$LOCKSTEP_RELAUNCH" = 0 ]; do sleep 0.5; done
exit 4
"""


def script(out):
    return f"{ROOT}/examples/scripts/ddp.py --out {out} --steps {STEPS} --save-every 5"


def take_last_sockets(nodes):
    until("the end of all jobs", lambda: not as_root("squeue --noheader --states=running"))
    hold = f"sbatch --parsable -w {nodes} -c32 -m '*:block' -t 60 -o /dev/null --wrap 'sleep 3600'"
    first = Job(as_root(hold).strip())
    until("the first job", lambda: first.show("JobState") == "RUNNING")
    last = Job(as_root(hold).strip())
    until("the second job", lambda: last.show("JobState") == "RUNNING")
    as_root(f"scancel {first.number}")
    until("the end of the first job", lambda: first.show("JobState") == "CANCELLED")
    MINE.jobs.append(last)


def await_text(job, text, after=""):
    log = HOME / f"q-{job.number}.out"

    def has_text():
        assert job.show("JobState") != "FAILED", "the job has failed"
        return log.exists() and re.search(
            f"(?s){re.escape(after)}.*{re.escape(text)}", log.read_text()
        )

    until(f"'{text}' after '{after}'", has_text, START_S)


def weights(out):
    import torch

    state = torch.load(HOME / out / "last.pt", map_location="cpu")
    return state["step"], {key: value.numpy().tobytes() for key, value in state["model"].items()}


def survives(lockstep, launcher):
    take_last_sockets("n[1-3]")
    options = (
        f"--nodes 2 --gpus=8 --spare-nodes 1 --launcher {launcher} --time 60 -J q --checkpoints out"
    )
    options += ' --setup "export LOCKSTEP_PROBE_S=15"'  # the machine is busy
    paced = Path(__file__).resolve().with_name("paced_script.py")
    submit = f"{SIMULATED} {lockstep} slurm {options} --submit -- {paced} {script('out')}"
    said = as_root(f"script -qec 'srun --gpus=1 --mem=1G --pty {submit}' /dev/null </dev/null")
    job = Job(re.search(r"submitted job (\d+)", said)[1])
    MINE.jobs.append(job)
    await_text(job, ": loss", after="restart 0:")
    as_root(f"scancel --signal=USR1 {job.number}")
    await_text(job, ": loss", after="restart 1:")
    as_root("power_off n2")
    await_text(job, "relaunch 1 on n[1,3]:", after="restart 1:")
    (HOME / "slow").unlink()
    until("the end", lambda: job.show("JobState") in ("COMPLETED", "FAILED"), 2 * START_S)
    assert (
        job.show("ExitCode") == "0:0"
        and job.show("Restarts") == "1"
        and "the ranks on" not in job.log()
    )
    assert "would not get all GPUs" not in job.log(), "the relaunch has waited for Slurm"
    package = lockstep.parent / "share/lockstep/python"
    torchrun = (
        f"OMP_NUM_THREADS=1 PYTHONPATH={package} {SIMULATED} python3 -m torch.distributed.run "
        "--nproc-per-node 8"
    )
    subprocess.run(
        f"{torchrun} {script('undisturbed')}", shell=True, cwd=HOME, check=True, capture_output=True
    )
    assert weights("out") == weights("undisturbed") and weights("out")[0] == STEPS, (
        "the weights differ"
    )
    storages = re.findall(rb"cuda:\d|cpu", (HOME / "out/last.pt").read_bytes()[:4096])
    assert storages[0] == b"cuda:0", "the job has not trained on GPUs"
    return "resumed from " + " and ".join(
        re.findall(r"(?:restart|relaunch) 1\b.* from (\S+)", job.log())
    )


def shrinks(lockstep, launcher):
    """Checks that a job that shrinks to one node is relaunched with all its GPUs. Slurm withholds
    far GPUs from an overlapping step only in a job with one node."""
    take_last_sockets("n1,n3")
    (HOME / "show.sh").write_text(SHOW)
    (HOME / "show.sh").chmod(0o755)
    options = (
        f"--nodes 1-2 --gpus-per-node 4 --nodelist n1,n3 --exclude n2 --launcher {launcher} -J q "
        "--python ./show.sh --freeze off"
    )
    job = Job(
        as_root(
            f"{lockstep} slurm {options} --checkpoints none --submit --parsable -- show.sh"
        ).strip()
    )
    MINE.jobs.append(job)
    until("the first launch", lambda: job.log().count("launch 0 sees 0,1,2,3") == 8)
    as_root("power_off n3; scontrol update nodename=n3 state=down reason=lost; touch lost")
    until("the relaunch", lambda: job.log().count("launch 1 sees") == 4)
    assert job.log().count("launch 1 sees 0,1,2,3") == 4 and "would not get all GPUs" in job.log()
    return "relaunched without overlapping"


def main():
    if code := subprocess.run([SIMULATED, "true"]).returncode:
        return code
    os.environ.update(SIMULATED_GPU_SOCKETS=str(LAB), PYTHONUNBUFFERED="1")
    (HOME / "slow").touch()
    lockstep = Path(sys.argv[1]).resolve()
    rows = [
        Row(
            "gpus",
            "a requeue and a lost node: the weights of an undisturbed run",
            partial(survives, lockstep),
        ),
        Row("gpus", "the last node keeps all its GPUs", partial(shrinks, lockstep)),
    ]
    return (
        0
        if all([judge(row, "srun") for row in rows if "".join(sys.argv[2:]) in row.expected])
        else 1
    )


if __name__ == "__main__":
    sys.exit(main())
