"""observed.py METHOD SEEDS SCRIPT ARGS: runs an unedited DDP script with one of PyTorch's ways to
send less. It does so once for each of the SEEDS, such as 1,2, which replaces {seed} in ARGS.

METHOD is none, bf16, fp16, powersgd:RANK, post_local_sgd:PERIOD, or alone, which sends nothing.
"""

from __future__ import annotations

import runpy
import sys
from collections.abc import Callable
from typing import Any
from unittest import mock

import torch.distributed as dist
from torch.distributed.algorithms.ddp_comm_hooks import (
    debugging_hooks,
    default_hooks,
    post_localSGD_hook,
    powerSGD_hook,
)
from torch.distributed.algorithms.model_averaging.averagers import PeriodicModelAverager
from torch.nn.parallel import DistributedDataParallel
from torch.optim.optimizer import register_optimizer_step_post_hook

EXACT_STEPS = 2  # the fewest that PowerSGD's hook accepts; Lockstep has as many
name, _, level = sys.argv[1].partition(":")
construct = DistributedDataParallel.__init__
averagers: list[Callable[[], None]] = []


def after_step(*_: object) -> None:
    for average in averagers:
        average()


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
    elif name == "post_local_sgd":
        own = dist.new_subgroups(1)[0]
        local = post_localSGD_hook.PostLocalSGDState(None, own, EXACT_STEPS, False)
        model.register_comm_hook(local, post_localSGD_hook.post_localSGD_hook)
        # The averages follow the steps whose number is a multiple of the period.
        averager = PeriodicModelAverager(int(level), warmup_steps=int(level) - 1)
        averagers[:] = [lambda: averager.average_parameters(model.parameters())]
    elif name == "alone":
        model.register_comm_hook(None, debugging_hooks.noop_hook)
    elif name != "none":
        model.register_comm_hook(None, getattr(default_hooks, f"{name}_compress_hook"))


setattr(DistributedDataParallel, "__init__", construct_with_method)  # noqa: B010
register_optimizer_step_post_hook(after_step)
seeds, *command = sys.argv[2:]
# The runs share one process group, which saves the start of a launch.
dist.init_process_group("gloo")
with mock.patch.multiple(dist, init_process_group=mock.DEFAULT, destroy_process_group=mock.DEFAULT):
    for seed in seeds.split(","):
        sys.argv = [each.replace("{seed}", seed) for each in command]
        runpy.run_path(sys.argv[0], run_name="__main__")
dist.destroy_process_group()
