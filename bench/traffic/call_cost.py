#!/usr/bin/env python3
"""Prints the processor time of a small all-reduce, which Lockstep intercepts but does not serve.

  torchrun --standalone --nproc-per-node 2 bench/traffic/call_cost.py
  lockstep run -n 2 --cpu-backend gloo [--set compress.name=auto] bench/traffic/call_cost.py

The time is that of the calling thread, for the call and the wait. It is the least of several
batches, in steps that the ledger does not count.
"""

from __future__ import annotations

import time

import torch
import torch.distributed as dist

WARM_UP, STEPS, CALLS = 17, 12, 200


def main() -> None:
    dist.init_process_group("gloo")
    weight, value = torch.nn.Parameter(torch.ones(1)), torch.zeros(1)
    optimizer, times_us = torch.optim.SGD([weight], lr=0), []
    for step in range(WARM_UP + STEPS):
        began = time.thread_time()
        for _ in range(CALLS if step >= WARM_UP else 1):
            dist.all_reduce(value)
        times_us.append(1e6 * (time.thread_time() - began) / CALLS)
        torch.autograd.backward(weight.sum())
        optimizer.step()
    if dist.get_rank() == 0:
        print(f"{min(times_us[WARM_UP:]):.1f} us per call")
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
