"""A script that keeps many tensors of its own, and saves one directory per checkpoint, with one
file per object.

It resumes exactly, unless --lose names something that it does not load.
"""

import argparse
import collections
import copy
import glob
import os
import shutil

import torch
import torch.distributed as dist
from torch import nn

import lockstep

parser = argparse.ArgumentParser()
parser.add_argument("--form", choices=["list", "long", "dict", "flat", "library"], default="list")
parser.add_argument("--lose", choices=["average", "offset", "position"])
parser.add_argument("--swap", action="store_true", help="save the average in place of the weights")
parser.add_argument("--unseeded", action="store_true")
parser.add_argument("--name", default="CKPT+2031-05-06+07-08-{step:02}")
args = parser.parse_args()


class Average:
    def __init__(self, model):
        self.model = model
        values = [each.detach().clone() for each in model.parameters()]
        if args.form == "flat":
            self.shadow = nn.utils.parameters_to_vector(values)
        else:
            self.shadow = dict(enumerate(values)) if args.form == "dict" else values

    def update(self):
        values = [each.detach() for each in self.model.parameters()]
        if args.form == "flat":
            self.shadow = self.shadow.lerp(nn.utils.parameters_to_vector(values), 0.1)
        else:
            for index, value in enumerate(values):
                self.shadow[index] = self.shadow[index].lerp(value, 0.1)


if args.form == "library":
    Average.__module__ = "argparse"


def save(step, parts):
    older = glob.glob("out/*")
    directory = "out/" + args.name.format(step=step)
    os.makedirs(directory)
    for name, value in parts.items():
        torch.save(value, f"{directory}/{name}.ckpt")
    for each in older:
        shutil.rmtree(each)


def train(rank):
    torch.manual_seed(0)
    net = nn.Sequential(*(nn.Linear(4, 4) for _ in range(130 if args.form == "long" else 2)))
    model = nn.parallel.DistributedDataParallel(net)
    optimizer = torch.optim.Adam(net.parameters(), lr=0.01)
    state = {}
    average = Average(net)
    step, offset = 0, torch.zeros(4)
    for directory in sorted(glob.glob("out/*"))[-1:]:
        for name in "step", "offset", "average", "model", "optimizer":
            state[name] = torch.load(f"{directory}/{name}.ckpt")
        net.load_state_dict(state["model"])
        optimizer.load_state_dict(state["optimizer"])
        step = 0 if args.lose == "position" else state["step"]
        offset = offset if args.lose == "offset" else state["offset"]
        average.shadow = average.shadow if args.lose == "average" else state["average"]

    # None of these needs a checkpoint.
    losses, recent, confusion = [], collections.deque(maxlen=50), torch.zeros(4, 4)
    initial = [each.detach().clone() for each in net.parameters()]
    previous, own = initial, torch.zeros(4)
    while step < 40:
        batch = torch.randn(4, 4, generator=torch.Generator().manual_seed(2 * step + rank))
        loss = (model(batch) - offset).square().mean() * (1 + args.unseeded * os.urandom(1)[0])
        optimizer.zero_grad()
        loss.backward()
        before = [each.detach().clone() for each in net.parameters()]
        optimizer.step()
        average.update()
        step += 1
        offset = offset + 0.01
        losses.append(loss.detach())
        recent.append((batch, loss.detach()))
        confusion += batch.abs()
        own += rank + batch[0]
        previous = before
        if lockstep.should_stop() or step == 40:
            break
    saved = copy.deepcopy(net)
    if args.swap:
        nn.utils.vector_to_parameters(
            nn.utils.parameters_to_vector(average.shadow), saved.parameters()
        )
    if rank == 0:
        parts = dict(model=saved.state_dict(), optimizer=optimizer.state_dict())
        save(step, dict(parts, step=step, offset=offset, average=average.shadow))
    return previous


dist.init_process_group("gloo")
train(dist.get_rank())
dist.destroy_process_group()
