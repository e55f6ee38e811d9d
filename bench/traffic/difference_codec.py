#!/usr/bin/env python3
"""Prints the throughput of the lossless code for changes of weights on one core, and its size.

  lockstep run bench/traffic/difference_codec.py

The weights are normal with a standard deviation of 0.02, and a step moves their fp32 masters by
about the learning rate. The peer is zstd's fastest level on the XOR, if zstandard is installed.
"""

from __future__ import annotations

import contextlib
import functools
import timeit
from collections.abc import Callable

import torch

from lockstep._run.calls import copies

BYTES = 1 << 26  # more than the caches hold


def gigabytes_per_second(function: Callable[[], object]) -> str:
    return f"{BYTES / min(timeit.repeat(function, number=1, repeat=5)) / 1e9:.1f}"


def row(dtype: torch.dtype, rate: float) -> list[str]:
    width = dtype.itemsize
    masters = 0.02 * torch.randn(BYTES // width)
    moved = masters + rate * torch.randn_like(masters) / 3  # the usual size of Adam's updates
    old, new = (each.to(dtype).view(torch.uint8) for each in (masters, moved))
    encode = functools.partial(copies.encode, new, old, width, copies.new_bytes(0))
    code = encode()
    cells = [str(dtype), f"{rate:g}", f"{100 * len(code) / BYTES:.1f}"]
    cells.append(gigabytes_per_second(encode))
    cells.append(gigabytes_per_second(functools.partial(copies.apply, code, old.clone(), width)))
    cells.append(gigabytes_per_second(functools.partial(copies.checksum, new)))
    with contextlib.suppress(ImportError):
        import zstandard

        compress = functools.partial(zstandard.compress, (old ^ new).numpy(), 1)
        cells += f"{100 * len(compress()) / BYTES:.1f}", gigabytes_per_second(compress)
    return cells


def main() -> None:
    print("| Type | Rate | Size (%) | Encode (GB/s) | Decode | Checksum | zstd: size | Encode |")
    for dtype, rate in (torch.bfloat16, 2e-5), (torch.bfloat16, 3e-4), (torch.float32, 2e-5):
        print(f"| {' | '.join(row(dtype, rate))} |")


if __name__ == "__main__":
    main()
