#!/usr/bin/env python3
"""slurm_scripts.py LOCKSTEP: the Trainer and FSDP2 examples reach two time limits and lose a node,
in one job each.

Their final weights must equal those of an undisturbed torchrun. The jobs are root's, whose Python
may be private.

    tests/cluster/slurm.sh -- python3 tests/cluster/slurm_scripts.py build/release/lockstep
"""

import importlib.util
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from slurm_rows import HOME, LAUNCHERS, MINE, PATIENCE_S, TOGETHER, Job, Row, judge, until, user

ROOT = Path(__file__).resolve().parents[2]
SCRIPTS = {"srun": "trainer", "mpirun": "fsdp2"}
STEPS, SAVE_EVERY = 400, 50  # at one step per second, more than the faults take


def as_root(command: str) -> str:
    return user(command, root=True)


def command_of(name: str, out: str) -> str:
    return (
        f"{ROOT}/examples/scripts/{name}.py --out {out} --steps {STEPS} --save-every {SAVE_EVERY}"
    )


def final_weights(name: str, out: Path) -> dict[str, bytes]:
    if name == "trainer":
        return {"all": (out / f"checkpoint-{STEPS}/model.safetensors").read_bytes()}
    import torch
    from torch.distributed.checkpoint.format_utils import dcp_to_torch_save

    dcp_to_torch_save(out / f"step-{STEPS}", out / "whole.pt")
    return {
        key: value.numpy().tobytes() for key, value in torch.load(out / "whole.pt")["model"].items()
    }


def await_training(job: Job, start: str) -> None:
    """Waits for two more steps after the log has the line `start`."""
    metrics = job.run / "metrics.jsonl"

    def logged() -> int:
        return len(re.findall(r'"event": *"step"', metrics.read_text())) if metrics.exists() else 0

    until(start, lambda: start in job.log())
    before = logged()
    until(f"steps after {start}", lambda: logged() >= before + 2, 2 * PATIENCE_S)


def reach_time_limit(job: Job, count: int) -> None:
    """Makes `job` reach its time limit. A short limit could expire while PyTorch is imported, so
    the limit is lowered during training. Slurm checks it every 30 s."""
    as_root(f"scontrol update jobid={job.number} endtime=now+120")
    until("the warning", lambda: job.log().count("exited with code 75") == count)
    until(
        "a longer limit",
        lambda: as_root(f"scontrol update jobid={job.number} timelimit=30 && echo done || true"),
    )


def survives(lockstep: Path, launcher: str) -> str:
    name = SCRIPTS[launcher]
    options = (
        f"--nodes 2 --spare-nodes 1 --launcher {launcher} --time 30 --lead-s 120 -J q "
        f"--checkpoints {name}"
    )
    script = f"{Path(__file__).resolve().with_name('paced_script.py')} {command_of(name, name)}"
    job = Job(
        as_root(
            f"{lockstep} slurm {options} --run-dir runs/{name} --submit --parsable -- {script}"
        ).strip()
    )
    MINE.jobs.append(job)
    (HOME / f"runs/q-{job.number}").symlink_to(name)  # Job.run
    for restart in range(2):
        await_training(job, f"restart {restart}:")
        reach_time_limit(job, restart + 1)
    # The node fails last, because Slurm refuses to update a job that has lost a node.
    await_training(job, "restart 2:")
    if TOGETHER.wait() == 0:
        as_root("power_off n2")
        (HOME / "slow").unlink()
    package = lockstep.parent / "share/lockstep/python"
    torchrun = (
        f"OMP_NUM_THREADS=1 PYTHONPATH={package} python3 -m torch.distributed.run "
        "--nproc-per-node 2"
    )
    as_root(
        f"{torchrun} --master-port {29500 + int(job.number)} "
        f"{command_of(name, name + '-undisturbed')}"
    )
    until("the end", lambda: job.show("JobState") in ("COMPLETED", "FAILED"), 2 * PATIENCE_S)
    assert (
        job.show("ExitCode") == "0:0"
        and job.show("Restarts") == "2"
        and "relaunch 1 on n[1,3]:" in job.log()
    )
    resumed = [int(step) for step in re.findall(r"restart \d: \S+ from \w+-(\d+)\b", job.log())]
    assert len(resumed) == 2 and 0 < resumed[0] < resumed[1] < STEPS, f"it resumed from {resumed}"
    assert any(step % SAVE_EVERY for step in resumed), "the script did not save when it was warned"
    assert final_weights(name, HOME / name) == final_weights(name, HOME / f"{name}-undisturbed"), (
        "the weights differ"
    )
    return f"{name}.py resumed from steps {resumed}"


def main() -> int:
    if not all(map(importlib.util.find_spec, ("torch", "transformers", "accelerate"))):
        print("python3 lacks PyTorch, transformers or accelerate")
        return 77
    (HOME / "slow").touch()
    check = partial(survives, Path(sys.argv[1]).resolve())
    row = Row(
        "scripts", "two time limits and a lost node: the weights of an undisturbed run", check
    )
    with ThreadPoolExecutor() as pool:
        return 0 if all(list(pool.map(partial(judge, row), LAUNCHERS))) else 1


if __name__ == "__main__":
    sys.exit(main())
