#!/usr/bin/env python3
"""Compares the bytes that leave a host on the exchange for GPUs with the size of the payload.

  tests/cluster/slow_link.sh --ranks-per-host 4 --mbit 0 -- \\
    mpirun -n 8 lockstep run --set compress.name=int4 "$PWD"/bench/traffic/node_bytes.py

The tensors are on CPUs, because the simulated NCCL bypasses the hosts' links. The bytes are the
kernel's count, with and without the headers of Ethernet, IP and TCP.
"""

from __future__ import annotations

from pathlib import Path

import torch
import torch.distributed as dist

from lockstep._run.compression import device_exchange

WIDTH, WARM_UP, STEPS, HEADER_BYTES = 1024, 12, 14, 66
PAYLOAD = 2 * WIDTH**2 * 130 / 256  # two matrices in int4


def sent() -> torch.Tensor:
    """Collective. Returns the bytes and the packets that this host has sent."""
    dist.barrier()
    columns = Path("/proc/net/dev").read_text().partition("eth0:")[2].split()
    dist.barrier()
    return torch.tensor([int(each) for each in columns[8:10]])


def main() -> None:
    device_exchange.DEVICE_TYPES.add("cpu")
    dist.init_process_group("gloo")
    layers = (torch.nn.Linear(WIDTH, WIDTH, bias=False) for _ in range(2))
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Sequential(*layers))
    for step in range(WARM_UP + STEPS):
        if step == WARM_UP:
            before = sent()
        model.zero_grad()
        model(torch.randn(8, WIDTH)).square().mean().backward()
    size, packets = ((sent() - before) / STEPS / PAYLOAD).tolist()
    if dist.get_rank() % 4 == 0:
        bare = size - HEADER_BYTES * packets
        print(f"a host sends {size:.3f} times the payload, or {bare:.3f} without headers")


if __name__ == "__main__":
    main()
