"""A DDP script that slows its host's link from 5 Gbit/s to 100 Mbit/s, and later restores it.

It runs under tests/cluster/slow_link.sh, and `lockstep watch` then shows the levels of `auto`.
"""

import socket
import subprocess

import torch
import torch.distributed as dist
from char_gpt import CONTEXT, Gpt

MBIT = {0: 5000, 40: 100, 120: 5000}  # by step

dist.init_process_group("gloo")
model = torch.nn.parallel.DistributedDataParallel(Gpt(65, 256, 2))
optimizer = torch.optim.AdamW(model.parameters())
for step in range(200):
    if step in MBIT:
        limit = f"tbf rate {MBIT[step]}mbit burst {max(MBIT[step], 131)}kb latency 100ms"
        subprocess.run(f"tc qdisc replace dev eth0 root {limit}".split(), check=True)
        print(f"{socket.gethostname()}: {MBIT[step]} Mbit/s from step {step + 1}")
    optimizer.zero_grad()
    model(torch.randint(65, (32, CONTEXT + 1))).backward()
    optimizer.step()
dist.destroy_process_group()
