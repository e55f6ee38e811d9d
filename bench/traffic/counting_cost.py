#!/usr/bin/env python3
"""Prints the time that checking the sums adds to the steps of a script with 3,000 tensors.

  lockstep run -n 2 [--set compress.name=int4] bench/traffic/counting_cost.py [each]

The script all-reduces its gradients itself, joined or one by one. The time is that within the
functions that check them, because a difference of two runs could not resolve 1 %.
"""

from __future__ import annotations

import functools
import sys
import time
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist

from lockstep._run.calls import interception, passes, sums, witness

LAYERS, WIDTH, SAMPLES, WARM_UP, STEPS = 1500, 64, 1024, 16, 32
TIMED = {
    interception.Interception: ["_lane_of", "_end_step"],
    passes.Passes: ["_add_hooks", "_continue_tracing"],
    sums.Sums: ["notice", "blocks", "_compressed"],
    witness.Witness: ["see"],
}
spent = {"seconds": 0.0}


def timed(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def wrapper(*arguments: Any) -> Any:
        began = time.perf_counter()
        result = function(*arguments)
        spent["seconds"] += time.perf_counter() - began
        return result

    return wrapper


def all_reduce(gradients: list[torch.Tensor]) -> None:
    if "each" in sys.argv:
        for work in [dist.all_reduce(each, async_op=True) for each in gradients]:
            work.wait()
        return
    flat = torch.cat([each.view(-1) for each in gradients])
    dist.all_reduce(flat)
    for each, part in zip(gradients, flat.split([each.numel() for each in gradients])):
        each.view(-1).copy_(part)


def main() -> None:
    for owner, names in TIMED.items():
        for name in names:
            setattr(owner, name, timed(getattr(owner, name)))
    dist.init_process_group("gloo")
    torch.manual_seed(0)
    layers = torch.nn.ModuleList(torch.nn.Linear(WIDTH, WIDTH) for _ in range(LAYERS))
    optimizer = torch.optim.AdamW(layers.parameters(), 1e-4, fused=True)
    torch.manual_seed(dist.get_rank())
    for step in range(WARM_UP + STEPS):
        if step == WARM_UP:
            spent["seconds"], began = 0, time.perf_counter()
        x = torch.randn(SAMPLES, WIDTH)
        optimizer.zero_grad()
        torch.stack([(each(x) - x).square().mean() for each in layers]).sum().backward()
        all_reduce([each.grad for each in layers.parameters() if each.grad is not None])
        optimizer.step()
    step_s, own_s = (time.perf_counter() - began) / STEPS, spent["seconds"] / STEPS
    if dist.get_rank() == 0:
        print(f"ms: {1e3 * own_s:.2f} of {1e3 * step_s:.0f}, or {100 * own_s / step_s:.2f} %")


if __name__ == "__main__":
    main()
