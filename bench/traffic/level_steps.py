"""A DDP script that times the levels of `auto` in turns, so that a drifting machine slows all
alike. It prints each level's mean step, and its ratio to the fastest with the standard error.

    lockstep run --set 'compress.rules=[int8.*=int8,int4.*=int4,int2.*=int2]' SCRIPT LEVEL...

Each level trains its own GPT of 11 million parameters on random bytes. `none` sends DDP's exact
all-reduces, in the buckets that it has under `auto`.
"""

from __future__ import annotations

import argparse
import statistics
import time
from collections.abc import Callable

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import allreduce_hook

WIDTH, HEADS, LAYERS, CONTEXT, BATCH, VOCABULARY = 384, 6, 6, 128, 4, 256
UNTIMED_ROUNDS = 12  # more than the exact steps and those that fill the running RMS


class Named(nn.Module):
    """A GPT whose parameter names begin with its level, for compress.rules."""

    def __init__(self, level: str) -> None:
        super().__init__()
        layers = (
            nn.TransformerEncoderLayer(WIDTH, HEADS, 4 * WIDTH, 0, "gelu", batch_first=True)
            for _ in range(LAYERS)
        )
        ends = nn.Embedding(VOCABULARY, WIDTH), nn.Linear(WIDTH, VOCABULARY)
        self.level = level
        self.add_module(level, nn.Sequential(ends[0], *layers, ends[1]))

    def forward(self, tokens: Tensor) -> Tensor:
        logits = self.get_submodule(self.level)(tokens)
        return nn.functional.cross_entropy(logits.flatten(0, 1), tokens.roll(-1, 1).flatten())


def stepper(level: str) -> Callable[[], float]:
    """Collective. Returns a function that trains one step at this level, and returns its time."""
    model = nn.parallel.DistributedDataParallel(Named(level), gradient_as_bucket_view=True)
    if level == "none":
        model.register_comm_hook(None, allreduce_hook)
    optimizer = torch.optim.AdamW(model.parameters(), 1e-4, fused=True)

    def step() -> float:
        dist.barrier()
        began = time.perf_counter()
        optimizer.zero_grad()
        model(torch.randint(VOCABULARY, (BATCH, CONTEXT))).backward()
        optimizer.step()
        return time.perf_counter() - began

    return step


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("levels", nargs="+", choices=("none", "int8", "int4", "int2"))
    parser.add_argument("--rounds", type=int, default=40)
    arguments = parser.parse_args()
    dist.init_process_group("gloo")
    torch.manual_seed(dist.get_rank())
    steps = {level: stepper(level) for level in arguments.levels}
    times: dict[str, list[float]] = {level: [] for level in steps}
    for number in range(UNTIMED_ROUNDS + arguments.rounds):
        for level, step in steps.items():
            seconds = step()
            if number >= UNTIMED_ROUNDS:
                times[level].append(seconds)
    fastest = min(times.values(), key=statistics.mean)
    for level, own in times.items() if dist.get_rank() == 0 else ():
        differences = [each - other for each, other in zip(own, fastest)]
        error = statistics.stdev(differences) / len(own) ** 0.5 / statistics.mean(fastest)
        ratio = statistics.mean(own) / statistics.mean(fastest)
        print(f"LEVEL {level} {1e3 * statistics.mean(own):.0f} ms, {ratio:.3f} +- {error:.3f}")
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
