"""What a batch costs the training thread: its CPU time per step, with a model that does next to
nothing.

  lockstep train bench/gpu/batch_cost.py --set batch.per_rank=256 --set batch.microbatch=256 \
    --set model.torch.workers=2 --set train.steps=45 --set model.torch.args.side=224

The difference from side=1 is the cost of the images. It needs no GPU.
"""

from __future__ import annotations

import statistics
import time
from typing import Any

import torch
from torch import nn

WARM_UP, STEPS = 15, 30  # passes, including the trial passes
times_s: list[float] = []


def model(task: Any) -> nn.Module:
    return nn.Linear(3, 1)


def dataset(split: str, task: Any) -> list[torch.Tensor]:
    return [torch.randn(3, task.args["side"], task.args["side"])] * (
        1 << 16 if split == "train" else 1
    )


def loss(module: nn.Module, images: torch.Tensor) -> torch.Tensor:
    times_s.append(time.thread_time())
    if len(times_s) == WARM_UP + STEPS + 1:
        steps_ms = sorted(1000 * (b - a) for a, b in zip(times_s[WARM_UP:], times_s[WARM_UP + 1 :]))
        print(
            f"training thread: {statistics.median(steps_ms):.2f} ms per step ({steps_ms[0]:.2f} "
            f"to {steps_ms[-1]:.2f})"
        )
    return module(images[:2, :, 0, 0]).square().mean()
