"""A script that resumes exactly, unless --fault plants one mistake. Each case keeps only the state
that it needs."""

import argparse
import os
from pathlib import Path

import torch
import torch.distributed as dist
from torch import nn
from torch.distributed.optim import ZeroRedundancyOptimizer
from torch.utils.data import DataLoader, DistributedSampler, TensorDataset

import lockstep

parser = argparse.ArgumentParser()
parser.add_argument(
    "case",
    choices=["optimizer", "scheduler", "data", "random", "noise", "scaler", "sharded", "other"],
)
parser.add_argument("--fault", action="store_true")
parser.add_argument("--out", type=Path, default=Path(__file__).resolve().parent / "out")
parser.add_argument("--resume", help="by default, the checkpoint in --out; 'never' for none")
parser.add_argument("--save-every", type=int, default=0, help="and not on the stop signal")
parser.add_argument("--unseeded", action="store_true")
args = parser.parse_args()
fault = args.case if args.fault else ""

dist.init_process_group("gloo")
rank = dist.get_rank()
torch.manual_seed(0)
samples = torch.randn(160, 8)
sampler = DistributedSampler(samples)
loader = DataLoader(
    TensorDataset(samples), batch_size=8, sampler=sampler, generator=torch.Generator()
)
if args.unseeded:
    torch.seed()
dropout = nn.Dropout(0.5 if args.case == "random" else 0.0)
net = nn.Sequential(nn.Linear(8, 16), nn.BatchNorm1d(16), dropout, nn.Linear(16, 8))
model = nn.parallel.DistributedDataParallel(net)
if args.case == "sharded":
    optimizer = ZeroRedundancyOptimizer(net.parameters(), torch.optim.AdamW, lr=0.01)
else:
    optimizer = torch.optim.AdamW(net.parameters(), lr=0.01)
parts = {
    "weights": net,
    "sharded" if args.case == "sharded" else "optimizer": getattr(optimizer, "optim", optimizer),
}
parts["scheduler"] = scheduler = torch.optim.lr_scheduler.StepLR(optimizer, step_size=500)
scaler = None
if args.case == "scaler":
    parts["scaler"] = scaler = torch.amp.GradScaler("cpu", init_scale=4.0, growth_interval=3)
torch.manual_seed(1 + rank)

step = position = since_start = 0
saves = args.case in ("random", "noise", "sharded") and fault != "sharded"  # on every rank
own = args.out / f"last-{rank if saves else 0}.pt"
source = Path(args.resume or own)
if source.exists():
    state = torch.load(source)
    for name, part in parts.items():
        if name == "sharded" and fault == name and rank > 0:
            continue  # rank 0's shard does not fit
        if name != fault or name == "sharded":
            part.load_state_dict(state[name])
    step = state["step"]
    position = 0 if fault == "data" else step
    since_start = 0 if fault == "other" else step
    if args.case in ("random", "noise") and not fault:
        torch.set_rng_state(state["random"])


def batches():
    for epoch in range(position // len(loader), 100):
        sampler.set_epoch(epoch)
        yield from (
            batch for index, (batch,) in enumerate(loader, epoch * len(loader)) if index >= position
        )


for batch in batches():
    if args.case == "noise":
        batch = batch + torch.randn_like(batch)
    since_start += 1
    loss = (model(batch) - batch).square().mean() * min(1, since_start / 50)
    optimizer.zero_grad()
    if scaler is None:
        loss.backward()
        optimizer.step()
    else:
        scaler.scale(loss).backward()
        scaler.step(optimizer)
        scaler.update()
    scheduler.step()
    step += 1
    stop = not args.save_every and lockstep.should_stop()
    if (stop or (args.save_every and step % args.save_every == 0)) and (saves or rank == 0):
        args.out.mkdir(parents=True, exist_ok=True)
        state = {name: part.state_dict() for name, part in parts.items()}
        torch.save(
            {**state, "step": step, "random": torch.get_rng_state()}, own.with_suffix(".tmp")
        )
        os.replace(own.with_suffix(".tmp"), own)
    if stop or step == 60:
        break
dist.destroy_process_group()
