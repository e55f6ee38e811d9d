"""Signatures of samples, by which hosts compare their datasets.

A signature has a number and a tolerance for each kind of content: labels and texts, arrays of
integers, single real numbers, and arrays of real numbers. Real numbers have a tolerance, because
processors and libraries round differently.
"""

from __future__ import annotations

import ctypes
import functools
import math
import os
import zlib
from collections.abc import Iterator
from typing import Any

import torch

from ..._base.nested import map_leaves
from .split import Split

Signature = list[tuple[float, float]]

KINDS = LABELS, INTEGERS, REALS, REAL_ARRAYS = range(4)
TOLERANCE = 1e-5  # relative to the norm of the real numbers
BLOCK = 64  # samples that are read at once
GOLDEN = (math.sqrt(5) - 1) / 2


def leaves_of(sample: Any) -> list[Any]:
    """Returns the tensors, texts and bytes in a sample. Numbers and NumPy arrays become tensors.

    Paths of existing files are left out, because local copies may have other paths.
    """
    leaves: list[Any] = []

    def collect(leaf: Any) -> None:
        if isinstance(leaf, torch.Tensor):
            leaves.append(leaf.detach().to_dense().cpu())
        elif type(leaf).__module__ == "numpy" and leaf.dtype.kind in "biuf":
            dtype = "float64" if leaf.dtype.kind == "f" else "int64"
            leaves.append(torch.tensor(leaf.astype(dtype, order="C")))
        elif isinstance(leaf, float) or (isinstance(leaf, int) and abs(leaf) < 2**63):
            leaves.append(torch.tensor(leaf))
        elif isinstance(leaf, bytes):
            leaves.append(leaf)
        elif isinstance(leaf, str) and not (os.sep in leaf and os.path.exists(leaf)):
            leaves.append(leaf.encode(errors="replace"))
        elif type(leaf).__module__.startswith("PIL."):
            leaves.append(torch.frombuffer(bytearray(leaf.tobytes()), dtype=torch.uint8))
        elif hasattr(leaf, "to_dict"):  # a graph, or a row of a data frame
            map_leaves(collect, leaf.to_dict())

    map_leaves(collect, sample)
    return leaves


@functools.lru_cache(maxsize=8)
def _weights(count: int) -> torch.Tensor:
    """Returns irregular weights of both signs, none of which is near 0."""
    phases = torch.arange(1, count + 1, dtype=torch.float64).mul_(GOLDEN).frac_()
    return torch.where(phases < 0.5, -1 - phases, 0.5 + phases)


def _real_part(tensors: list[torch.Tensor]) -> tuple[float, float]:
    if not tensors:
        return 0, 0
    values = torch.cat([each.flatten().double() for each in tensors]).nan_to_num_(3, 5, -7)
    return float(values @ _weights(len(values))), TOLERANCE * float(values.norm())


def signature_of(sample: Any) -> Signature:
    checksums = {LABELS: 0, INTEGERS: 0}
    reals: dict[int, list[torch.Tensor]] = {REALS: [], REAL_ARRAYS: []}
    for leaf in leaves_of(sample):
        if isinstance(leaf, bytes):
            checksums[LABELS] = zlib.crc32(leaf, checksums[LABELS])
        elif leaf.is_floating_point() or leaf.is_complex():
            real = torch.view_as_real(leaf) if leaf.is_complex() else leaf
            reals[REALS if leaf.numel() == 1 else REAL_ARRAYS].append(real)
        elif leaf.numel():
            kind = LABELS if leaf.numel() == 1 else INTEGERS
            dense = leaf.contiguous()
            content = ctypes.string_at(dense.data_ptr(), dense.nbytes)
            checksums[kind] = zlib.crc32(content, checksums[kind])
    exact: Signature = [(checksum, 0) for checksum in checksums.values()]
    return exact + [_real_part(tensors) for tensors in reals.values()]


def agree(first: Signature, second: Signature, kinds: list[int]) -> bool:
    return all(abs(first[kind][0] - second[kind][0]) <= first[kind][1] for kind in kinds)


def blocks_of(size: int) -> Iterator[list[int]]:
    """Yields all indices below `size` in blocks. However many are taken, they are spread evenly."""
    stride = max(round(size * GOLDEN), 1)
    while math.gcd(stride, size) > 1:
        stride += 1
    for first in range(0, size, BLOCK):
        yield [position * stride % size for position in range(first, min(first + BLOCK, size))]


def signatures_of(split: Split, indices: list[int]) -> list[Signature]:
    return [signature_of(each) for each in split.inspect(indices, split.training)]


def repeatable_kinds(split: Split) -> list[int]:
    """Returns the kinds of content that are the same whenever a sample is read. The others come
    from random numbers that Lockstep cannot seed. None is known of samples that have no leaves."""
    indices = next(blocks_of(len(split.dataset)))
    pairs = list(zip(signatures_of(split, indices), signatures_of(split, indices)))
    if not any(number for signature, _ in pairs for number, _ in signature):
        return []
    return [kind for kind in KINDS if all(agree(*pair, [kind]) for pair in pairs)]
