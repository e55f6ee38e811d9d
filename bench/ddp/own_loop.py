#!/usr/bin/env python3
"""Compares the step time of lockstep.DistributedOptimizer with that of DistributedDataParallel
(DDP) over Gloo.

  export PYTHONPATH=build/release/share/lockstep/python
  mpirun -n 2 --bind-to core python3 bench/ddp/own_loop.py

The default model has 160 small parameters, so the result is the host's overhead per parameter. All
variants run in the same processes, on one host, and take turns, so that drift in the machine's
speed affects them alike.
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
import time
from collections.abc import Callable

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel

import lockstep

VARIANTS = "DDP", "DDP, bucket views", "Lockstep", "Lockstep, no overlap", "PyTorch, no exchange"
WARM_UP = 2  # rounds, in which both libraries rebuild their buckets


def make_step(variant: str, layers: int, width: int) -> Callable[[], None]:
    torch.manual_seed(0)
    blocks = [
        each for _ in range(layers) for each in (torch.nn.Linear(width, width), torch.nn.Tanh())
    ]
    model: torch.nn.Module = torch.nn.Sequential(*blocks)
    for each in model.parameters():
        # Orthogonal weights keep the gradients from becoming denormal, which is slow.
        torch.nn.init.orthogonal_(each) if each.ndim == 2 else torch.nn.init.zeros_(each)
    optimizer: torch.optim.Optimizer = torch.optim.SGD(model.parameters(), 1e-3)
    if variant.startswith("DDP"):
        model = DistributedDataParallel(model, gradient_as_bucket_view="views" in variant)
    elif variant.startswith("Lockstep"):
        optimizer = lockstep.DistributedOptimizer(
            optimizer, settings={"exchange.overlap": variant == "Lockstep"}
        )
    inputs = torch.randn(8, width, generator=torch.Generator().manual_seed(lockstep.rank()))

    def step() -> None:
        optimizer.zero_grad()
        model(inputs).square().mean().backward()
        optimizer.step()

    return step


def take_turn(step: Callable[[], None], steps: int) -> tuple[float, float]:
    """Returns the milliseconds per step: the elapsed time of the slowest rank, and the ranks' mean
    CPU time."""
    step()  # warms the caches and aligns the ranks
    start = time.perf_counter(), time.process_time()
    for _ in range(steps):
        step()
    elapsed, cpu = zip(
        *lockstep.allgather_object((time.perf_counter() - start[0], time.process_time() - start[1]))
    )
    return 1e3 * max(elapsed) / steps, 1e3 * statistics.mean(cpu) / steps


def summary(times: list[float], baseline: list[float]) -> str:
    low, middle, high = statistics.quantiles(
        [own / first for own, first in zip(times, baseline)], method="inclusive"
    )
    return f"{statistics.median(times):8.2f} ms  {middle:.2f} ({low:.2f} to {high:.2f})"


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--layers", type=int, default=80, help="each has two parameters")
    parser.add_argument("--width", type=int, default=16)
    parser.add_argument("--rounds", type=int, default=21)
    parser.add_argument("--steps", type=int, default=10, help="per turn")
    options = parser.parse_args()
    torch.set_num_threads(1)
    lockstep.init()
    os.environ.setdefault("GLOO_SOCKET_IFNAME", "lo")
    with tempfile.TemporaryDirectory() as directory:
        store = f"file://{lockstep.broadcast_object(directory)}/store"
        dist.init_process_group(
            "gloo", init_method=store, rank=lockstep.rank(), world_size=lockstep.size()
        )
        steps = {variant: make_step(variant, options.layers, options.width) for variant in VARIANTS}
        times: dict[str, list[tuple[float, float]]] = {variant: [] for variant in VARIANTS}
        for turn in range(WARM_UP + options.rounds):
            for variant in VARIANTS[turn % len(VARIANTS) :] + VARIANTS[: turn % len(VARIANTS)]:
                times[variant].append(take_turn(steps[variant], options.steps))
        dist.destroy_process_group()
        lockstep.barrier()
    if lockstep.rank() == 0:
        print(
            f"{2 * options.layers} parameters, {lockstep.size()} ranks: median, and its ratio to "
            "DDP (quartiles)"
        )
        print(f"{'':24}{'step time':34}CPU time")
        for variant, own in times.items():
            columns = [
                summary(*([each[i] for each in row[WARM_UP:]] for row in (own, times["DDP"])))
                for i in (0, 1)
            ]
            print(f"{variant:22}{'   '.join(columns)}")


if __name__ == "__main__":
    main()
