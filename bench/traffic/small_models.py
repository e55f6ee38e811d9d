"""Two more DDP scripts for choice_quality.py. They know nothing of Lockstep.

`lstm TEXT` trains a character-level LSTM with Adam. `cnn DIRECTORY` trains a CNN with SGD and
momentum on the gzipped IDX files of Fashion-MNIST. Rank 0 prints the same curve as char_gpt.py.
"""

from __future__ import annotations

import argparse
import gzip
import json
import time
from pathlib import Path

import torch
import torch.distributed as dist
import torch.nn.functional as F
from torch import nn

CONTEXT = 16
VALIDATION_SAMPLES = 1024  # per rank
Samples = tuple[torch.Tensor, torch.Tensor]


class Lstm(nn.Module):
    def __init__(self, characters: int) -> None:
        super().__init__()
        self.tokens = nn.Embedding(characters, 32)
        self.lstm = nn.LSTM(32, 128, batch_first=True)
        self.head = nn.Linear(128, characters)

    def forward(self, text: torch.Tensor) -> torch.Tensor:
        return torch.transpose(self.head(self.lstm(self.tokens(text))[0]), 1, 2)


def read_bytes(content: bytes) -> torch.Tensor:
    return torch.frombuffer(bytearray(content), dtype=torch.uint8)


def lstm_task(file: Path) -> tuple[nn.Module, torch.optim.Optimizer, Samples]:
    characters, text = read_bytes(file.read_bytes()).unique(return_inverse=True)
    windows = text.unfold(0, CONTEXT + 1, CONTEXT)
    model = Lstm(len(characters))
    return model, torch.optim.Adam(model.parameters(), 1e-2), (windows[:, :-1], windows[:, 1:])


def cnn_task(directory: Path) -> tuple[nn.Module, torch.optim.Optimizer, Samples]:
    images = read_bytes(gzip.open(directory / "t10k-images-idx3-ubyte.gz").read()[16:])
    labels = read_bytes(gzip.open(directory / "t10k-labels-idx1-ubyte.gz").read()[8:])
    model = nn.Sequential(
        *(nn.Conv2d(1, 8, 3, 2, 1), nn.ReLU(), nn.Conv2d(8, 16, 3, 2, 1), nn.ReLU()),
        *(nn.Flatten(), nn.Linear(784, 128), nn.ReLU(), nn.Linear(128, 10)),
    )
    samples = (images.view(-1, 1, 28, 28) - 73.0) / 90, labels.long()
    return model, torch.optim.SGD(model.parameters(), 0.04, momentum=0.9), samples


def main() -> None:
    tasks = {"lstm": lstm_task, "cnn": cnn_task}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("task", choices=tasks)
    parser.add_argument("data", type=Path)
    for name, default in {"batch": 32, "steps": 240, "seed": 0, "eval-every": 0}.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    args = parser.parse_args()
    dist.init_process_group("gloo")
    rank, ranks = dist.get_rank(), dist.get_world_size()
    torch.manual_seed(args.seed)
    inner, optimizer, (inputs, targets) = tasks[args.task](args.data)
    model = nn.parallel.DistributedDataParallel(inner)
    schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, args.steps)
    generator = torch.Generator().manual_seed(1000 * args.seed + rank)
    held_out = slice(rank, ranks * VALIDATION_SAMPLES, ranks)
    curve = []
    dist.barrier()
    origin_s = time.monotonic()
    for step in range(1, args.steps + 1):
        batch = torch.randint(held_out.stop, len(inputs), (args.batch,), generator=generator)
        optimizer.zero_grad()
        F.cross_entropy(model(inputs[batch]), targets[batch]).backward()
        optimizer.step()
        schedule.step()
        if args.eval_every and step % args.eval_every == 0:
            elapsed_s = time.monotonic() - origin_s
            with torch.no_grad():
                loss = F.cross_entropy(inner(inputs[held_out]), targets[held_out])
            dist.all_reduce(loss)
            curve.append((elapsed_s, loss.item() / ranks))
            origin_s = time.monotonic() - elapsed_s
    if rank == 0:
        print(json.dumps({"curve": curve}))
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
