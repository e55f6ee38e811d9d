"""The model that both trainers run. As a script under torchrun: paced.py CHECKPOINT
STEPS_BETWEEN_CHECKPOINTS."""

import os
import sys
import time

import torch
import torch.distributed as dist
from torch import nn
from torch.utils.data import TensorDataset

STEP_S = 1.0
BATCH, SAMPLES = 8, 1024


def model() -> nn.Module:
    return nn.Sequential(nn.Linear(1024, 1024), nn.ReLU(), nn.Linear(1024, 10))


def dataset(split: str) -> TensorDataset:
    return TensorDataset(torch.randn(SAMPLES, 1024), torch.randint(10, (SAMPLES,)))


def loss(model: nn.Module, batch: list[torch.Tensor]) -> torch.Tensor:
    # The sleeps simulate a GPU, on which the backward pass takes about twice as long as the
    # forward pass.
    time.sleep(STEP_S / 3)
    value = nn.functional.cross_entropy(model(batch[0]), batch[1])
    if value.requires_grad:
        value.register_hook(lambda _: time.sleep(2 * STEP_S / 3))
    return value


def main(checkpoint: str, every: int) -> None:
    # torchrun's store outlives a restart, and Gloo would connect to the addresses of the previous
    # workers.
    store, rank, ranks = next(dist.rendezvous("env://"))  # type: ignore[attr-defined]
    store = dist.PrefixStore(os.environ["TORCHELASTIC_RESTART_COUNT"], store)  # type: ignore[attr-defined]
    dist.init_process_group("gloo", store=store, rank=rank, world_size=ranks)
    data, module = dataset("train"), nn.parallel.DistributedDataParallel(model())
    optimizer, step = torch.optim.AdamW(module.parameters(), 1e-4, fused=True), 0
    if os.path.exists(checkpoint):
        step, weights, moments = torch.load(checkpoint)
        module.load_state_dict(weights)
        optimizer.load_state_dict(moments)
    while True:
        first = (step * ranks + rank) * BATCH % SAMPLES
        optimizer.zero_grad()
        loss(module, list(data[first : first + BATCH])).backward()
        optimizer.step()
        step += 1
        if rank == 0:
            print(f"step {step}/", flush=True)
        if rank == 0 and step % every == 0:
            torch.save((step, module.state_dict(), optimizer.state_dict()), checkpoint + ".partial")
            os.replace(checkpoint + ".partial", checkpoint)


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
