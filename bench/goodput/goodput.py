#!/usr/bin/env python3
"""Goodput of Lockstep's Slurm jobs and of `torchrun --max-restarts` while one of two ranks is
killed every minute.

  tests/cluster/slurm.sh --nodes 2 -- bench/goodput/goodput.py LOCKSTEP

Steps mostly sleep, so all trainers run at once; their faults are staggered so that restarts do not
overlap. Goodput is the net number of steps x the median step time / the wall time, measured from
the trainers' output.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import signal
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

MODEL = Path(__file__).resolve().with_name("paced.py")
COMMON: dict[str, object] = {
    "batch": {"per_rank": 8},
    "train": {"steps": 1000000},
    "optimizer": "adamw",
    "rate": {"peak": 1e-4},
    "run": {"log_every": 1},
}
BUILTIN: dict[str, object] = {
    "model": "mlp",
    "data": {"files": ["w.h5"], "generate": "weather"},
    "debug": {"step_ms": 1000},
}
RECIPES: dict[str, dict[str, object]] = {
    "lockstep-builtin": BUILTIN,
    "lockstep-diloco-int8": BUILTIN
    | {"sync": {"name": "diloco", "period": 20}, "compress": "int8"},
    "lockstep-pytorch": {"model": {"name": "torch", "torch": {"file": str(MODEL), "workers": 0}}},
}
TORCHRUN = {"torchrun-save-every-20": 20, "torchrun-save-every-1": 1}


def start(name: str, program: str) -> None:
    if name in RECIPES:
        Path(f"{name}.yaml").write_text(json.dumps(COMMON | RECIPES[name]))
        command = [
            program,
            "slurm",
            f"{name}.yaml",
            "--nodes=2",
            "--time=60",
            f"--output={name}.log",
            "--submit",
        ]
    else:
        command = [
            sys.executable,
            "-m",
            "torch.distributed.run",
            "--standalone",
            "--nproc-per-node=2",
        ]
        command += ["--max-restarts=1000", str(MODEL), f"{name}.pt", str(TORCHRUN[name])]
    with open(f"{name}.log", "a") as log:
        subprocess.Popen(
            command,
            stdout=log,
            stderr=log,
            env={**os.environ, "TRAINER": name, "OMP_NUM_THREADS": "1"},
        )


def kill(name: str, rank: str) -> None:
    """Kills the process of a trainer whose environment has `rank`, such as "RANK=1"."""
    marks = {f"TRAINER={name}", rank}
    for process in sorted(int(each.name) for each in Path("/proc").glob("[0-9]*")):
        try:
            wrapper = Path(f"/proc/{process}/comm").read_text() == "sh\n"
            if not wrapper and marks <= set(
                Path(f"/proc/{process}/environ").read_text().split("\0")
            ):
                return os.kill(process, signal.SIGKILL)
        except OSError:
            continue
    raise RuntimeError(
        f"{rank} of {name} is not running:\n{Path(f'{name}.log').read_text()[-3000:]}"
    )


def measure(name: str, program: str, faults: int, period_s: float) -> str:
    start(name, program)
    steps: list[int] = []
    times: list[float] = []
    log = Path(f"{name}.log")

    def follow(end: float) -> None:
        while (now := time.monotonic()) < end:
            for step in re.findall(r"^step +(\d+)/", log.read_text(), re.MULTILINE)[len(steps) :]:
                steps.append(int(step))
                times.append(now)
            time.sleep(0.05)

    follow(time.monotonic() + period_s / 2)
    began, first, pauses = time.monotonic(), max(steps, default=0), []
    for fault in range(faults):
        kill(name, f"PMIX_RANK={fault % 2}" if name in RECIPES else f"RANK={fault % 2}")
        killed = time.monotonic()
        follow(began + (fault + 1) * period_s)
        pauses.append(next((each - killed for each in times if each > killed + 1.1), period_s))
    step_s = statistics.median((b - a) / 10 for a, b in zip(times, times[10:]))
    done, lost = steps[-1] - first, len(steps) - len(set(steps))
    goodput = done * step_s / (faults * period_s)
    return (
        f"| {name} | {step_s:.3f} | {done} | {lost} | {statistics.median(pauses):.1f} | "
        f"{100 * goodput:.1f} % |"
    )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("program", type=os.path.abspath)
    parser.add_argument("--faults", type=int, default=10)
    parser.add_argument("--period", type=float, default=60, help="seconds between faults")
    parser.add_argument(
        "--trainers", nargs="+", choices=[*RECIPES, *TORCHRUN], default=[*RECIPES, *TORCHRUN]
    )
    args = parser.parse_args()
    if "SLURM_LAB" not in os.environ:
        parser.error("run this under tests/cluster/slurm.sh, which also ends the trainers")
    os.chdir(Path(os.environ["SLURM_LAB"], "home"))
    names, rows = args.trainers, []
    with ThreadPoolExecutor(len(names)) as pool:
        for name in names:
            rows.append(pool.submit(measure, name, args.program, args.faults, args.period))
            time.sleep(args.period / len(names))
    print(
        "| trainer | step, s | net steps | repeated steps | fault to next step, s | goodput |\n"
        + "|---" * 6
        + "|"
    )
    for row in rows:
        print(row.result(), flush=True)


if __name__ == "__main__":
    main()
