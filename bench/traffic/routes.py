#!/usr/bin/env python3
"""The step time of one DDP script on two emulated hosts: under torchrun, under mpirun with
`lockstep run`, and under `lockstep run --nnodes 2`, each also with compress.name=auto.

    tests/cluster/slow_link.sh --mbit 1000 -- bench/traffic/routes.py build/release/lockstep

The jobs take turns, and the ranks of the waiting ones are suspended, so that a busy machine slows
all of them alike. This file is also the script, which knows nothing of Lockstep.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import shlex
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

SCRIPT = str(Path(__file__).resolve())
UNTIMED_STEPS = 3  # of each turn


def train(args: argparse.Namespace) -> None:
    import torch
    import torch.distributed as dist

    with contextlib.suppress(OSError):  # Linux applies `nice` only within a session
        Path("/proc/self/autogroup").write_text(str(os.nice(0)))
    dist.init_process_group("gloo")
    torch.manual_seed(0)
    layers = [torch.nn.Linear(args.width, args.width) for _ in range(args.layers)]
    net = torch.nn.Sequential(*(part for each in layers for part in (each, torch.nn.Tanh())))
    model = torch.nn.parallel.DistributedDataParallel(net)
    optimizer = torch.optim.SGD(net.parameters(), lr=0.01)
    x = torch.randn(args.batch, args.width)
    Path(args.files, f"rank-{dist.get_rank()}").write_text(str(os.getpid()))
    for turn in range(args.turns + 1):
        for step in range(UNTIMED_STEPS + (args.steps if turn else args.first_steps)):
            if step == UNTIMED_STEPS:
                began = time.perf_counter()
            optimizer.zero_grad()
            (model(x) - x).square().mean().backward()
            optimizer.step()
        if dist.get_rank() == 0:
            with Path(args.files, "ms").open("a") as file:
                print(1e3 * (time.perf_counter() - began) / args.steps, file=file)
        dist.barrier()
        os.kill(os.getpid(), signal.SIGSTOP)
    dist.destroy_process_group()


def commands(args: argparse.Namespace) -> dict[str, list[list[str]]]:
    """Returns the launchers of each job: one for mpirun, otherwise one for each host."""
    run = [str(Path(args.lockstep).resolve()), "run"]

    def on_hosts(launcher: list[str], port: int) -> list[list[str]]:
        meeting = ["--nnodes=2", "--master-addr=n1", f"--master-port={port}"]
        return [[f"n{node + 1}", *launcher, *meeting, f"--node-rank={node}"] for node in (0, 1)]

    jobs = {"torchrun": on_hosts([sys.executable, "-m", "torch.distributed.run"], 29500)}
    for port, setting in enumerate(args.settings.split(","), 29501):
        launcher = [*run, f"--set={setting}"] if setting else run
        jobs[f"mpirun {setting}"] = [["", "mpirun", "-n", "2", *launcher]]
        jobs[f"--nnodes {setting}"] = on_hosts(launcher, port)
    return jobs


def await_suspension(files: Path, launchers: list[subprocess.Popen[bytes]]) -> list[int]:
    """Returns the processes of a job's ranks once they have suspended themselves."""
    while all(each.poll() is None for each in launchers):
        time.sleep(0.05)
        ranks = [int(each.read_text() or 0) for each in files.glob("rank-*")]
        if len(ranks) == 2 and all(ranks):
            if all(") T " in Path(f"/proc/{each}/stat").read_text() for each in ranks):
                return ranks
    sys.exit((files / "log").read_text())


def measure(args: argparse.Namespace, directory: Path) -> dict[str, list[float]]:
    """Launches each job once, and returns the mean step time of each of its turns."""
    jobs: dict[str, tuple[Path, list[subprocess.Popen[bytes]]]] = {}
    for name, launchers in commands(args).items():
        files = directory / str(len(jobs))
        files.mkdir()
        log, started = (files / "log").open("w"), []
        for host, *words in launchers:
            words += [SCRIPT, *sys.argv[1:], f"--files={files}"]
            command = ["on", host, shlex.join(words)] if host else words
            started.append(
                subprocess.Popen(command, cwd=files, stdout=log, stderr=log, start_new_session=True)
            )
        jobs[name] = files, started
        await_suspension(*jobs[name])
    for turn in range(args.turns + 1):
        for files, started in list(jobs.values())[:: -1 if turn % 2 else 1]:
            for rank in await_suspension(files, started):
                os.kill(rank, signal.SIGCONT)
            if turn < args.turns:
                await_suspension(files, started)
            else:
                for each in started:
                    each.wait()
    return {
        name: [float(each) for each in (files / "ms").read_text().split()[1:]]
        for name, (files, _) in jobs.items()
    }


def compare(args: argparse.Namespace) -> None:
    os.environ["OMP_NUM_THREADS"] = "1"
    times: dict[str, list[float]] = {}
    for _ in range(args.launches):  # two launches of one job can differ by 4 %
        with tempfile.TemporaryDirectory() as directory:
            for name, own in measure(args, Path(directory)).items():
                times.setdefault(name, []).extend(own)
    print("| launcher | step (ms) | relative to torchrun, with quartiles |\n|---|--:|--:|")
    for name, own in times.items():
        ratios = [each / other for each, other in zip(own, times["torchrun"])]
        low, middle, high = statistics.quantiles(ratios)
        print(f"| {name} | {statistics.median(own):.1f} | {middle:.3f} ({low:.2f} to {high:.2f}) |")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("lockstep")
    parser.add_argument(
        "--settings", default=",compress.name=auto", help="one for each job, or none"
    )
    sizes = dict(width=256, layers=4, batch=384, steps=70, turns=5, launches=1)
    sizes["first-steps"] = 60  # of the untimed first turn, in which auto decides
    for option, default in sizes.items():
        parser.add_argument(f"--{option}", type=int, default=default)
    parser.add_argument("--files", help=argparse.SUPPRESS)
    given = parser.parse_args()
    train(given) if given.files else compare(given)
