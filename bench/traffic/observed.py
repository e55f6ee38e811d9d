"""observed.py METHOD SCRIPT ARGS: runs an unedited DDP script with one of PyTorch's ways to send
less, and writes the seconds of each step to steps.json.

METHOD is none, bf16, fp16, powersgd:RANK, or alone, which sends nothing.
"""

from __future__ import annotations

import json
import runpy
import sys
import time
from pathlib import Path
from typing import Any

import torch.distributed as dist
from torch.distributed.algorithms.ddp_comm_hooks import (
    debugging_hooks,
    default_hooks,
    powerSGD_hook,
)
from torch.nn.parallel import DistributedDataParallel
from torch.optim.optimizer import register_optimizer_step_post_hook

EXACT_STEPS = 2  # the fewest that PowerSGD's hook accepts; Lockstep has as many
name, _, level = sys.argv[1].partition(":")
construct = DistributedDataParallel.__init__
marks: list[float] = []


def after_step(*_: object) -> None:
    marks.append(time.monotonic())
    if dist.get_rank() == 0:
        Path("steps.json").write_text(json.dumps([b - a for a, b in zip(marks, marks[1:])]))


def blocking_powersgd(state: Any, bucket: Any) -> Any:
    """Completes the hook's collectives, which would reach Gloo in another order than DDP's own."""
    result = powerSGD_hook.powerSGD_hook(state, bucket)
    result.wait()
    return result


blocking_powersgd.__annotations__ = {}  # DDP would reject these strings


def construct_with_method(model: DistributedDataParallel, *arguments: Any, **options: Any) -> None:
    if name == "powersgd":  # with several buckets, its collectives reach Gloo in varying orders
        options["bucket_cap_mb"] = 1 << 20
    construct(model, *arguments, **options)
    if name == "powersgd":
        state = powerSGD_hook.PowerSGDState(None, int(level), start_powerSGD_iter=EXACT_STEPS)
        model.register_comm_hook(state, blocking_powersgd)
    elif name == "alone":
        model.register_comm_hook(None, debugging_hooks.noop_hook)
    elif name != "none":
        model.register_comm_hook(None, getattr(default_hooks, f"{name}_compress_hook"))
    register_optimizer_step_post_hook(after_step)
    marks.append(time.monotonic())


setattr(DistributedDataParallel, "__init__", construct_with_method)  # noqa: B010
sys.argv = sys.argv[2:]
runpy.run_path(sys.argv[0], run_name="__main__")
