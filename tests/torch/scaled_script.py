"""A DDP script for torchrun, with the habits that a scaling study must cope with."""

import argparse
import os
from pathlib import Path

import torch
import torch.distributed as dist

parser = argparse.ArgumentParser()
parser.add_argument("--batch-size", type=int, default=6)
parser.add_argument(
    "--accumulate", type=int, default=0, help="microbatches per step over all ranks, as in nanoGPT"
)
parser.add_argument("--steps", type=int, default=1000)
parser.add_argument("--out", type=Path, help="resumes from there")
parser.add_argument("--record", type=Path)
parser.add_argument("--alone", action="store_true")
parser.add_argument("--compile", action="store_true")
args = parser.parse_args()

dist.init_process_group("gloo")
ranks = dist.get_world_size()
if args.record and dist.get_rank() == 0:
    with args.record.open("a") as record:
        print(ranks, args.batch_size, os.environ["OMP_NUM_THREADS"], file=record)
model = torch.nn.Sequential(torch.nn.Linear(64, 128), torch.nn.ReLU(), torch.nn.Linear(128, 1))
if args.compile:
    model = torch.compile(model, backend="eager")
if not args.alone:
    model = torch.nn.parallel.DistributedDataParallel(model)
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
first = int((args.out / "step").read_text()) if args.out and (args.out / "step").exists() else 0
dist.barrier()
for step in range(first, args.steps):
    for _ in range(args.accumulate // ranks or 1):
        model(torch.randn(args.batch_size, 64)).square().mean().backward()
    optimizer.step()
    optimizer.zero_grad()
    if step % 3 == 0:
        with torch.no_grad():
            model(torch.randn(50, 64))
    if args.out and dist.get_rank() == 0:
        (args.out / "step").write_text(str(step + 1))
dist.destroy_process_group()
