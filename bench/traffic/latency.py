#!/usr/bin/env python3
"""Times a step of 50 ms between two emulated sites, with and without latency: latency.py LOCKSTEP

Prints the table of "Scripts on a distant link" in docs/benchmarks/communication.md. The computation
is a sleep, so that the ranks need no cores of their own. This file is also the training script.
"""

from __future__ import annotations

import argparse
import json
import statistics
import time
from pathlib import Path

from launchers import SLOW_LINK, launch_command, measure

STEP_S, PERIOD = 0.05, 8
WINDOW, WINDOWS = 40, 5  # the steps of a measurement, and the measurements after a first one
# The argument of this script, and the settings of `lockstep run`, or None for torchrun.
VARIANTS: dict[str, tuple[str, list[str] | None]] = {
    "torchrun with PyTorch's local SGD": ("local", None),
    "`sync.name=local_sgd`": ("ddp", ["sync.name=local_sgd"]),
    "`preset=across_sites`": ("ddp", ["preset=across_sites"]),
}


def train(method: str) -> None:
    """Prints the mean time of a step in each window, on rank 0."""
    import torch
    import torch.distributed as dist
    from torch.distributed.algorithms.ddp_comm_hooks import post_localSGD_hook as local_sgd
    from torch.distributed.algorithms.model_averaging.averagers import PeriodicModelAverager

    dist.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(64, 64))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
    averager = PeriodicModelAverager(PERIOD)
    if method == "local":
        site, _ = dist.new_subgroups(dist.get_world_size() // 2)
        model.register_comm_hook(
            local_sgd.PostLocalSGDState(None, site, 0), local_sgd.post_localSGD_hook
        )
    ends = []
    for step in range(1, WINDOW * (WINDOWS + 1) + 1):
        optimizer.zero_grad()
        loss = model(torch.randn(8, 64)).square().mean()
        time.sleep(STEP_S)
        loss.backward()
        optimizer.step()
        if method == "local":
            averager.average_parameters(model.parameters())
        if step % WINDOW == 0:
            ends.append(time.perf_counter())
    step_ms = [1000 * (end - start) / WINDOW for start, end in zip(ends, ends[1:])]
    if dist.get_rank() == 0:
        print(json.dumps({"step_ms": step_ms}))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, nargs="?", help="the lockstep executable")
    parser.add_argument("--latency-ms", default="20", help="one way, between the sites")
    parser.add_argument("--train", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.train:
        return train(args.train)
    print("| launcher or settings | no latency (ms) | with latency (ms) | ratio |")
    for name, (method, settings) in VARIANTS.items():
        script = [str(Path(__file__).resolve()), f"--train={method}"]
        command = launch_command(args.program.resolve(), settings, script, 2)
        cells, medians = [], []
        for latency in "0", args.latency_ms:
            hosts = [SLOW_LINK, "--ranks-per-host", "2", "--latency-ms", latency, "--"]
            times = measure(hosts + command)["step_ms"]
            medians.append(statistics.median(times))
            cells.append(f"{medians[-1]:.1f} ({min(times):.1f} to {max(times):.1f})")
        print(f"| {name} | {' | '.join(cells)} | {medians[1] / medians[0]:.2f} |", flush=True)


if __name__ == "__main__":
    main()
