"""A DDP script for torchrun that saves every few steps, and when it gets SIGTERM."""

import argparse
import os
import signal
import time
from pathlib import Path

import torch
import torch.distributed as dist

parser = argparse.ArgumentParser()
parser.add_argument("--steps", type=int, default=12)
parser.add_argument("--pause", type=float, default=0)
parser.add_argument("--save-every", type=int, default=0)
parser.add_argument("--resume")
parser.add_argument("--out", default="weights")
parser.add_argument("--fault", choices=["nan", "raise"])
args = parser.parse_args()

dist.init_process_group("gloo")
rank, last = dist.get_rank(), dist.get_world_size() - 1
torch.manual_seed(0)
net = torch.nn.Sequential(torch.nn.Linear(256, 512), torch.nn.Tanh(), torch.nn.Linear(512, 256))
optimizer = torch.optim.SGD(net.parameters(), lr=0.5, momentum=0.5)
step = 0
if args.resume:
    state = torch.load(args.resume)
    net.load_state_dict(state["model"])
    optimizer.load_state_dict(state["optimizer"])
    step = state["step"]
print(f"rank {rank} begins at step {step} in process {os.getpid()}.", flush=True)
model = torch.nn.parallel.DistributedDataParallel(net)
stops = []
signal.signal(signal.SIGTERM, lambda *_: stops.append(step))
while step < args.steps and not stops:
    x = torch.randn(16, 256, generator=torch.Generator().manual_seed(100 * step + rank))
    if args.fault and rank == last and step == 5:
        assert args.fault == "nan", "the planted fault"
        x[0, 0] = torch.nan
    optimizer.zero_grad()
    (model(x) - x).square().mean().backward()
    optimizer.step()
    step += 1
    time.sleep(args.pause)
    if rank == 0 and (stops or (args.save_every and step % args.save_every == 0)):
        Path("ckpt").mkdir(exist_ok=True)
        state = dict(model=net.state_dict(), optimizer=optimizer.state_dict(), step=step)
        torch.save(state, f"ckpt/step-{step}.pt")
    if rank == 0:
        print(f"step {step} is done.", flush=True)
torch.save({"weights": net.state_dict()}, f"{args.out}.{rank}")
dist.destroy_process_group()
