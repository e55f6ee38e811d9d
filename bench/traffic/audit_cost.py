#!/usr/bin/env python3
"""Prints the bytes and the time that the audit adds to the steps of a transformer under DDP.

  lockstep run -n 2 --set compress.name=int4 bench/traffic/audit_cost.py

The model has 10.6 million parameters. The time is that within the audit's calls, waits included,
because a difference of two runs could not resolve 1 %.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist

from lockstep._base.audit.audit import Audit
from lockstep._run.compression import fsdp
from lockstep._run.compression.average import Average

WARM_UP, STEPS = 16, 49
spent = {"seconds": 0.0, "bytes": 0.0}


def timed(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def wrapper(*arguments: Any, **options: Any) -> Any:
        began = time.perf_counter()
        result = function(*arguments, **options)
        spent["seconds"] += time.perf_counter() - began
        return result

    return wrapper


def main() -> None:
    for name in "before", "after", "end_step":
        setattr(Audit, name, timed(getattr(Audit, name)))
    dist.init_process_group("gloo")
    layer = torch.nn.TransformerEncoderLayer(384, 6, 1536, 0.0, batch_first=True)
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.TransformerEncoder(layer, 6))
    optimizer = torch.optim.AdamW(model.parameters(), 1e-4, fused=True)
    assert fsdp._context is not None
    (average,) = fsdp._context.averages
    assert isinstance(average, Average)
    all_reduce = average.audit.all_reduce

    def counted(sample: torch.Tensor) -> Any:
        spent["bytes"] += sample.nbytes
        return all_reduce(sample)

    average.audit.all_reduce = counted
    for step in range(WARM_UP + STEPS):
        if step == WARM_UP:
            spent.update(seconds=0, bytes=0)
            began = time.perf_counter()
        x = torch.randn(4, 128, 384)
        optimizer.zero_grad()
        (model(x) - x.roll(1, 2)).square().mean().backward()
        optimizer.step()
    step_s, audit_s = (time.perf_counter() - began) / STEPS, spent["seconds"] / STEPS
    payload, sample = average.meter.share() * sum(average.sizes.values()), spent["bytes"] / STEPS
    if dist.get_rank() == 0:
        print(f"bytes per step: {sample:.0f} of {payload:.0f}, or {100 * sample / payload:.2f} %")
        print(f"ms: {1e3 * audit_s:.2f} of {1e3 * step_s:.0f}, or {100 * audit_s / step_s:.2f} %")


if __name__ == "__main__":
    main()
