"""Trains net.py with DistributedDataParallel over Gloo. compare.py starts it under mpirun with one
JSON argument."""

from __future__ import annotations

import json
import os
import sys
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import net
import torch
import torch.distributed as dist
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks, powerSGD_hook
from torch.nn.parallel import DistributedDataParallel


def wrap(module: torch.nn.Module, variant: dict[str, Any]) -> torch.nn.Module:
    if not variant:
        return module
    wrapped = DistributedDataParallel(
        module,
        gradient_as_bucket_view=True,
        broadcast_buffers=False,
        bucket_cap_mb=variant["bucket"],
    )
    if variant.get("hook") == "fp16":
        wrapped.register_comm_hook(None, default_hooks.fp16_compress_hook)
    elif variant.get("hook") == "powersgd":
        state = powerSGD_hook.PowerSGDState(
            None, matrix_approximation_rank=4, start_powerSGD_iter=2
        )
        wrapped.register_comm_hook(state, powerSGD_hook.powerSGD_hook)
    return wrapped


def validation_loss(module: torch.nn.Module, data: Any) -> float:
    with torch.no_grad():
        loss = net.loss(module.eval(), data[dist.get_rank() :: dist.get_world_size()])
    module.train()
    dist.all_reduce(loss)
    return float(loss / dist.get_world_size())


def main() -> None:
    job = SimpleNamespace(**json.loads(sys.argv[1]))
    rank, ranks = int(os.environ["OMPI_COMM_WORLD_RANK"]), int(os.environ["OMPI_COMM_WORLD_SIZE"])
    dist.init_process_group(
        "gloo", init_method=f"file://{job.directory}/store", rank=rank, world_size=ranks
    )
    training, validation = net.dataset("train", job), net.dataset("test", job)
    torch.manual_seed(job.seed)
    module = net.model(job)
    model = wrap(module, job.variant)
    if job.optimizer == "adamw":
        optimizer: torch.optim.Optimizer = torch.optim.AdamW(
            module.parameters(), job.rate, fused=True
        )
    else:
        optimizer = torch.optim.SGD(module.parameters(), job.rate, momentum=0.9, fused=True)
    seconds, reached = 0.0, False
    for step in range(job.steps):
        start = time.perf_counter()
        first = (step % (len(training) // (job.batch * ranks)) * ranks + rank) * job.batch
        optimizer.zero_grad()
        net.loss(model, training[first : first + job.batch]).backward()
        optimizer.step()
        seconds += time.perf_counter() - start
        if job.target and (step + 1) % job.every == 0:
            reached = validation_loss(module, validation) <= job.target
            if reached:
                break
    if rank == 0:
        target = {"reached": reached, "step": step + 1, "parts": {"steps_s": seconds, "data_s": 0}}
        Path(job.directory, "run").mkdir()
        Path(job.directory, "run/summary.json").write_text(json.dumps({"target": target}))
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
