#!/usr/bin/env python3
"""slurm_sweep.py LOCKSTEP: six tasks of a sweep are each requeued once, while their code is edited.

The script and a module are edited while the job is held, and again between the starts. The weights
of each task must equal those of the submitted code. The job is root's, whose Python may be private.

    tests/cluster/slurm.sh -- python3 tests/cluster/slurm_sweep.py build/release/lockstep
"""

import importlib.util
import sys
from functools import partial
from pathlib import Path

from slurm_rows import HOME, PATIENCE_S, Row, judge, until, user

RATES = "0.001", "0.002", "0.004", "0.008", "0.016", "0.032"
MODULE = "TARGET = 1.0\n"
SCRIPT = """
import os, sys, time
import lockstep, torch
from target import TARGET

def train(rate, out, resume=None):
    weight = torch.nn.Parameter(torch.zeros(4))
    optimizer = torch.optim.SGD([weight], lr=float(rate))
    saved = torch.load(resume) if resume else dict(step=0, weight=weight.data)
    weight.data.copy_(saved["weight"])
    for step in range(saved["step"] + 1, 41):
        optimizer.zero_grad()
        (weight - TARGET).square().mean().backward()
        optimizer.step()
        if step == 10 and os.environ.get("SLURM_JOB_ID"):
            open(f"{out}/waiting", "w").close()
            while not lockstep.should_stop():
                time.sleep(0.1)
            break
    torch.save(dict(step=step, weight=weight.data, optimizer=optimizer.state_dict()), f"{out}/step-{step}.pt")

if __name__ == "__main__":
    train(*sys.argv[1:])
"""


def write_code(target: str, rate: str) -> None:
    (HOME / "target.py").write_text(MODULE.replace("1.0", target))
    (HOME / "swept.py").write_text(SCRIPT.replace("float(rate)", rate))


def survives(lockstep: Path, launcher: str) -> str:
    import torch

    as_root = partial(user, root=True)
    write_code("1.0", "float(rate)")
    options = (
        f"--launcher {launcher} --array lr={','.join(RATES)} --on-restart {{checkpoint}} "
        "--run-dir sweep --hold"
    )
    job = as_root(
        f"{lockstep} slurm {options} --submit --parsable -- swept.py {{lr}} {{run}}"
    ).strip()
    write_code("2.0", "float(rate) / 2")
    as_root(f"scontrol release {job}")
    runs = [HOME / f"sweep/lr-{rate}" for rate in RATES]
    pending = dict(enumerate(runs))
    while pending:
        until(
            "a task in step 10",
            lambda: any((run / "waiting").exists() for run in pending.values()),
            2 * PATIENCE_S,
        )
        write_code(f"{2 + len(pending)}.0", "0.5")
        for task in [task for task, run in pending.items() if (run / "waiting").exists()]:
            as_root(f"scancel --signal=USR1 {job}_{task}")
            del pending[task]

    def start_at_once() -> bool:  # Slurm delays a requeued job by two minutes
        as_root(
            "for task in $(squeue -hr -t PD -o %i); do scontrol update jobid=$task starttime=now "
            "|| true; done"
        )
        return not as_root("sleep 1; squeue -h")

    until("the end", start_at_once, 3 * PATIENCE_S)
    for task, (rate, run) in enumerate(zip(RATES, runs)):
        log = (HOME / f"swept-{job}_{task}.out").read_text()
        assert f"restart 1: sweep/{run.name} from step-10.pt" in log, log
        # The expected weights are those of gradient descent on the submitted loss.
        expected = torch.full([4], 1 - (1 - float(rate) / 2) ** 40)
        torch.testing.assert_close(torch.load(run / "step-40.pt")["weight"], expected)
    report, screen = as_root(f"{lockstep} report sweep"), as_root(f"{lockstep} watch sweep")
    order = [line.split()[-1] for line in report.splitlines() if " done " in line]
    assert order == [run.name for run in reversed(runs)] and "6 done" in screen, report + screen
    return f"\n{report}{screen}"


def main() -> int:
    if not importlib.util.find_spec("torch"):
        print("python3 lacks PyTorch")
        return 77
    check = partial(survives, Path(sys.argv[1]).resolve())
    return (
        0
        if judge(
            Row("scripts", "a sweep with edits: the weights of the submitted code", check), "srun"
        )
        else 1
    )


if __name__ == "__main__":
    sys.exit(main())
