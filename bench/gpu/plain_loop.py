"""Trains a model of workloads.py in a well-tuned PyTorch loop, until it is killed.

  plain_loop.py NAME BATCH MODE WORKERS LOG_EVERY [tiny]

MODE is eager, or a mode of torch.compile. Under torchrun it uses DistributedDataParallel.
"""

from __future__ import annotations

import os
import sys
from types import SimpleNamespace
from typing import Any

import torch
import workloads
from torch.nn.parallel import DistributedDataParallel
from torch.utils._pytree import tree_map


def main(
    name: str, batch_size: str, mode: str, workers: str, log_every: str, tiny: str = ""
) -> None:
    gpu = torch.cuda.is_available()
    device, task = (
        torch.device("cuda" if gpu else "cpu"),
        SimpleNamespace(args={"name": name, "tiny": bool(tiny)}),
    )
    if distributed := "LOCAL_RANK" in os.environ:
        torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
        torch.distributed.init_process_group("nccl")
    torch.backends.cudnn.benchmark = True
    data: Any = workloads.dataset("train", task)
    loader = torch.utils.data.DataLoader(
        data, int(batch_size), True, num_workers=int(workers), pin_memory=gpu
    )
    module = workloads.model(task).to(device).train()
    trained = [each for each in module.parameters() if each.requires_grad]
    optimizer = torch.optim.AdamW(trained, 1e-4, fused=True)
    model: Any = (
        DistributedDataParallel(module, gradient_as_bucket_view=True) if distributed else module
    )
    model = model if mode == "eager" else torch.compile(model, mode=mode)
    logged = None
    while True:
        for step, batch in enumerate(loader, 1):
            with torch.autocast(device.type, torch.bfloat16, enabled=gpu):
                loss = workloads.loss(
                    model, tree_map(lambda each: each.to(device, non_blocking=True), batch)
                )
            loss.backward()
            torch.nn.utils.clip_grad_norm_(trained, 1.0)
            optimizer.step()
            optimizer.zero_grad()
            # A step is logged once it is complete, but only after the next one is enqueued: the GPU
            # stays busy.
            if step % int(log_every) == 0 and gpu:
                logged = torch.cuda.current_stream().record_event()
            elif step % int(log_every) == 1:
                if logged is not None:
                    logged.synchronize()
                print("step", step - 1, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
