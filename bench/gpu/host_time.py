#!/usr/bin/env python3
"""The host's time per step on the simulated GPU, whose kernels take no time: torchrun,
`lockstep run` and `lockstep train`.

  SIMULATED_GPU_VALUES=0 tests/simulated_gpu/run bench/gpu/host_time.py build/cuda/lockstep

All use two ranks, bf16 autocast, fused AdamW and gradient clipping. The jobs stay alive and take
turns of ten steps, so a ratio compares steps that ran within a second of each other. The machine
needs two idle cores.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

JOB = Path(__file__).resolve().with_name("taking_turns.py")
RANKS, BATCH, LOG_EVERY = 2, 2, 10
COUNTERS = "host_waits", "pacing_waits", "bytes_to_host", "kernels", "events"


def commands(lockstep: str, name: str, directory: Path) -> dict[str, list[str]]:
    """Returns the three commands that train the model `name`, by their labels in the table."""
    script = [str(JOB), name, str(BATCH), "eager", "0", str(LOG_EVERY)]
    settings = {
        "model.torch.args": json.dumps({"name": name, "tiny": False}),
        "batch.per_rank": BATCH,
        "train.steps": 10**6,
        "train.precision": "bf16",
        "optimizer.name": "adamw",
        "train.clip_norm": 1.0,
        "model.torch.workers": 0,
    }
    options = [word for key, value in settings.items() for word in ("--set", f"{key}={value}")]
    own = "-n", str(RANKS), "--run-dir"
    return {
        "torchrun": [
            sys.executable,
            "-m",
            "torch.distributed.run",
            "--standalone",
            f"--nproc-per-node={RANKS}",
            *script,
        ],
        "lockstep run": [lockstep, "run", *own, f"{directory}/run", *script],
        "lockstep train": [lockstep, "train", str(JOB), *own, f"{directory}/train", *options],
    }


class Job:
    """Starts a command, and waits until its ranks are warm."""

    def __init__(self, command: list[str], path: Path, stack: contextlib.ExitStack) -> None:
        listener = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
        listener.bind(str(path))
        listener.listen()
        listener.settimeout(1)
        log = stack.enter_context(path.with_suffix(".log").open("w+"))
        environment = {**os.environ, "TURNS_SOCKET": str(path), "OMP_NUM_THREADS": "1"}
        process = subprocess.Popen(
            command, env=environment, stdout=log, stderr=log, stdin=subprocess.DEVNULL
        )
        stack.callback(process.wait)
        stack.callback(process.terminate)
        self.ranks: list[socket.socket] = []
        while len(self.ranks) < RANKS:
            if process.poll() is not None:
                sys.exit(f"{' '.join(command)} has failed:\n{path.with_suffix('.log').read_text()}")
            with contextlib.suppress(TimeoutError):
                self.ranks.append(stack.enter_context(listener.accept()[0]))
                pid = self.ranks[-1].getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED)
                stack.callback(kill, pid)
                self.ranks[-1].recv(4096)
        self.turns: list[dict[str, float]] = []

    def take_turn(self) -> None:
        """Lets the ranks run one turn, and records the larger of their values for each
        measurement."""
        for rank in self.ranks:
            rank.send(b"1")
        reports = [json.loads(rank.recv(4096)) for rank in self.ranks]
        self.turns.append({key: max(each[key] for each in reports) for key in reports[0]})

    def median(self, key: str) -> float:
        return statistics.median(each[key] for each in self.turns)


def kill(pid: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)


def measure(lockstep: str, name: str, turns: int) -> None:
    """Prints the table's rows for one model. The jobs' order alternates between turns."""
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        named = commands(lockstep, name, Path(directory))
        jobs = {
            key: Job(command, Path(directory, str(i)), stack)
            for i, (key, command) in enumerate(named.items())
        }
        for turn in range(turns):
            for job in list(jobs.values())[:: -1 if turn % 2 else 1]:
                job.take_turn()
    for key, job in jobs.items():
        ratios = [
            own["step_ms"] / plain["step_ms"]
            for own, plain in zip(job.turns, jobs["torchrun"].turns)
        ]
        low, middle, high = statistics.quantiles(ratios)
        counts = " | ".join(f"{job.median(each):g}" for each in COUNTERS)
        print(
            f"| {name} | {key} | {job.median('step_ms'):.2f} | {middle:.3f} ({low:.3f} to "
            f"{high:.3f}) | {counts} |"
        )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("lockstep", help="a CUDA build")
    parser.add_argument("--models", nargs="+", default=["resnet50", "bert"], help="of workloads.py")
    parser.add_argument("--turns", type=int, default=40)
    options = parser.parse_args()
    if os.environ.get("SIMULATED_GPU_VALUES") != "0":
        parser.error("run it on the simulated GPU, with SIMULATED_GPU_VALUES=0")
    print("| model | command | step_ms | ratio (quartiles) |", " | ".join(COUNTERS), "|")
    print("|---|---|" + "--:|" * (2 + len(COUNTERS)))
    for name in options.models:
        measure(os.path.abspath(options.lockstep), name, options.turns)


if __name__ == "__main__":
    main()
