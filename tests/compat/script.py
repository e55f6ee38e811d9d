"""A torchrun script that uses the Python API of release 0.4.0. `script.py STEPS` trains on from its checkpoint."""

import os
import sys

import lockstep
import torch
import torch.distributed as dist
from torch import nn

CHECKPOINT = "script.pt"

dist.init_process_group("gloo")
torch.manual_seed(1)
model = nn.parallel.DistributedDataParallel(nn.Sequential(nn.Linear(5, 8), nn.Tanh(), nn.Linear(8, 1)))
optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)
step = 0
if os.path.exists(CHECKPOINT):
    step, weights, momenta = torch.load(CHECKPOINT)
    model.load_state_dict(weights)
    optimizer.load_state_dict(momenta)

while step < int(sys.argv[1]) and not lockstep.should_stop():
    generator = torch.Generator().manual_seed(step * dist.get_world_size() + dist.get_rank())
    inputs = torch.randn(8, 5, generator=generator)
    loss = nn.functional.mse_loss(model(inputs), inputs[:, :1] - inputs[:, 1:2])
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    step += 1

if dist.get_rank() == 0:
    torch.save((step, model.state_dict(), optimizer.state_dict()), CHECKPOINT)
    print(f"loss {loss.item()}")
dist.destroy_process_group()
