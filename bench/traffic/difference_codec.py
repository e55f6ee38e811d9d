#!/usr/bin/env python3
"""Prints the throughput of the lossless code for changes of weights, and its size.

  lockstep run bench/traffic/difference_codec.py [cuda]

It uses one core, or one GPU. The weights are normal with a standard deviation of 0.02, and a step
moves their fp32 masters by about the learning rate. A source also finds its slot, and both sides
update their copy and compute a checksum. The peer is zstd's fastest level on the XOR, if zstandard
is installed.
"""

from __future__ import annotations

import contextlib
import functools
import sys
import time
from collections.abc import Callable

import torch

from lockstep._run.calls import gpu_copies
from lockstep._run.calls.copies import CODE_SLACK, HEADER_BYTES, Copies, Layout, Part

BYTES = 1 << 26  # more than the caches hold
FILLING_STEPS, TIMED_STEPS, ROOM = 4, 6, 1 << 40
CASES = (torch.bfloat16, 2e-5), (torch.bfloat16, 3e-4), (torch.float32, 2e-5)


def seconds(function: Callable[[], object], device: torch.device) -> float:
    synchronize: Callable[[], None] = (
        torch.cuda.synchronize if device.type == "cuda" else lambda: None
    )
    synchronize()
    began = time.perf_counter()
    function()
    synchronize()
    return time.perf_counter() - began


def row(dtype: torch.dtype, rate: float, device: torch.device, gpu_bytes: int) -> list[str]:
    masters = 0.02 * torch.randn(BYTES // dtype.itemsize, device=device)
    moved = masters + rate * torch.randn_like(masters) / 3  # the usual size of Adam's updates
    versions = [each.to(dtype).view(torch.uint8) for each in (masters, moved)]
    result, message = versions[0].clone(), versions[0].new_zeros(2 * BYTES + CODE_SLACK)
    copies = gpu_copies.looped(device, ROOM) if device.type == "cuda" else Copies(1, ROOM)
    layout, times = Layout.of(dtype), []
    for step in range(FILLING_STEPS + TIMED_STEPS):
        capacity, _ = copies.capacities([BYTES] * 2)
        own = Part(versions[step % 2], message[:HEADER_BYTES], message[HEADER_BYTES:][:capacity])
        send = functools.partial(copies.send, own, layout, step, step)
        receive = functools.partial(copies.receive, [own._replace(values=result)])
        times.append((seconds(send, device), seconds(receive, device)))
        assert torch.equal(result, own.values)
        copies.end_round(0, ROOM, gpu_bytes)
    copies.close()
    length = int(own.header.view(torch.int64)[1])
    cells = [str(dtype), f"{rate:g}", f"{8 * length / len(masters):.2f}"]
    cells += [f"{BYTES / min(each) / 1e9:.1f}" for each in zip(*times[FILLING_STEPS:])]
    with contextlib.suppress(ImportError):
        import zstandard

        compress = functools.partial(
            zstandard.compress, (versions[0] ^ versions[1]).cpu().numpy(), 1
        )
        cells += [
            f"{8 * len(compress()) / len(masters):.2f}",
            f"{BYTES / seconds(compress, device) / 1e9:.1f}",
        ]
    return cells


def main() -> None:
    device = torch.device("cuda:0" if "cuda" in sys.argv else "cpu")
    print(
        "| Copies | Type | Rate | Bits per weight | Send (GB/s) | Receive | zstd: bits | Encode |"
    )
    places = {"GPU": ROOM, "pinned": 0} if device.type == "cuda" else {"host": 0}
    for place, gpu_bytes in places.items():
        for dtype, rate in CASES:
            print(f"| {place} | {' | '.join(row(dtype, rate, device, gpu_bytes))} |", flush=True)


if __name__ == "__main__":
    main()
