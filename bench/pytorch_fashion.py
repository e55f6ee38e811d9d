#!/usr/bin/env python3
"""Trains configs/fashion_cnn.yaml in PyTorch on CPU ranks until an accuracy is reached, to hold
beside `lockstep train`: channels innermost, the whole set in memory, DistributedDataParallel over
Gloo. What compiling takes is not counted.

    OMP_NUM_THREADS=1 torchrun --nproc-per-node 2 bench/pytorch_fashion.py build/data/fashion.h5
    mpirun -n 2 --bind-to none lockstep train configs/fashion_cnn.yaml \
        --set train.until.accuracy=0.92 --set eval.every_steps=468
"""

import argparse
import math
import time
from typing import Any

import h5py
import torch
import torch.distributed as dist
import torch.nn.functional as F
from torch import nn

BATCH, EPOCHS, WARM_UP, PEAK = 128, 10, 200, 0.1


def network() -> nn.Sequential:
    """Three stages of 32, 64 and 128 channels."""
    layers: list[nn.Module] = []
    for inputs, width in ((1, 32), (32, 64), (64, 128)):
        layers += [
            nn.Conv2d(inputs, width, 3, padding=1, bias=False),
            nn.BatchNorm2d(width),
            nn.ReLU(),
            nn.MaxPool2d(2),
        ]
    return nn.Sequential(*layers, nn.Flatten(), nn.Dropout(0.25), nn.Linear(128 * 9, 10)).to(
        memory_format=torch.channels_last
    )


def load(file: str, split: str) -> tuple[torch.Tensor, torch.Tensor]:
    """Normalised images and their labels."""
    with h5py.File(file) as data:
        images = torch.tensor(data[split]["image"][:]).reshape(-1, 1, 28, 28).float()
        labels = torch.tensor(data[split]["label"][:]).long()
    return (images / 255 - 0.2860) / 0.3530, labels


def accuracy(model: nn.Module, images: torch.Tensor, labels: torch.Tensor) -> float:
    """Collective. Returns the accuracy on all images, of which each rank evaluates a part."""
    rank, ranks = dist.get_rank(), dist.get_world_size()
    model.eval()
    with torch.no_grad():
        right: Any = sum(
            (model(x).argmax(1) == y).sum()
            for x, y in zip(images[rank::ranks].split(500), labels[rank::ranks].split(500))
        )
    model.train()
    dist.all_reduce(right)
    return float(right) / len(labels)


def step(
    model: nn.Module, optimizer: torch.optim.Optimizer, x: torch.Tensor, y: torch.Tensor
) -> None:
    """Forward, backward, exchange and update; half of the images are mirrored."""
    x = torch.where((torch.rand(len(x)) < 0.5)[:, None, None, None], x.flip(3), x)
    optimizer.zero_grad()
    F.cross_entropy(model(x), y).backward()
    optimizer.step()


def rate(at: int, steps: int) -> float:
    """Returns the learning rate of step `at`: a linear warm-up, then half a cosine."""
    return PEAK * (
        at / WARM_UP
        if at < WARM_UP
        else 0.5 + 0.5 * math.cos(math.pi * (at - WARM_UP) / (steps - WARM_UP))
    )


def main() -> None:
    """Trains until the target accuracy is reached."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("data")
    parser.add_argument("--accuracy", type=float, default=0.92)
    parser.add_argument("--every", type=int, default=468, help="steps between evaluations")
    parser.add_argument("--compile", action="store_true", help="use torch.compile")
    words = parser.parse_args()
    dist.init_process_group("gloo")
    rank, ranks = dist.get_rank(), dist.get_world_size()
    torch.manual_seed(1)
    images, labels = load(words.data, "train")
    test = load(words.data, "test")
    plain = network()
    start = {name: value.clone() for name, value in plain.state_dict().items()}
    if words.compile:
        plain.compile()
    model = nn.parallel.DistributedDataParallel(plain) if ranks > 1 else plain
    decaying = [
        [p for p in plain.parameters() if (p.dim() > 1) == decays] for decays in (True, False)
    ]
    groups: list[dict[str, Any]] = [
        {"params": decaying[0], "weight_decay": 5e-4},
        {"params": decaying[1]},
    ]
    optimizer = torch.optim.SGD(groups, lr=0, momentum=0.9, nesterov=True)
    own = BATCH // ranks
    for _ in range(3):
        step(model, optimizer, images[:own], labels[:own])  # compiles; at rate 0
    accuracy(model, *test)
    plain.load_state_dict(start)
    optimizer.state.clear()
    steps_an_epoch = len(images) // BATCH
    steps, evaluating, began = steps_an_epoch * EPOCHS, 0.0, time.perf_counter()
    for at in range(steps):
        if at % steps_an_epoch == 0:
            order = torch.randperm(len(images), generator=torch.Generator().manual_seed(at))
        for group in optimizer.param_groups:
            group["lr"] = rate(at + 1, steps)
        first = at % steps_an_epoch * BATCH + rank * own
        chosen = order[first : first + own]
        step(model, optimizer, images[chosen], labels[chosen])
        if (at + 1) % words.every and at + 1 < steps:
            continue
        before = time.perf_counter()
        found = accuracy(model, *test)
        now = time.perf_counter()
        evaluating += now - before
        if rank == 0:
            print(
                f"step {at + 1}: accuracy {found:.4f} after {now - began:.1f} s, "
                f"{(at + 1) * BATCH / (now - began - evaluating):.0f} samples/s",
                flush=True,
            )
        if found >= words.accuracy:
            break
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
