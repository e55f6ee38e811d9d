"""The rotation of a block, as in comm/compress/cpu/hadamard.h."""

from __future__ import annotations

import functools

import torch
from torch import Tensor

SIDE = 16  # the rotation treats a block as a square
BLOCK = SIDE * SIDE


@functools.lru_cache(maxsize=None)
def _factors_and_turns(device: torch.device) -> tuple[Tensor, Tensor]:
    factors, turns = [], []
    for place in range(BLOCK):  # with_random_sign() of comm/compress/codes.h
        bits = (place * 0x9E3779B9 ^ 0x5BD1E995) % 2**32
        bits = (bits ^ bits >> 16) * 0x7FEB352D % 2**32
        bits = (bits ^ bits >> 15) * 0x846CA68B % 2**32
        factors.append((-1 if bits >> 31 else 1) / SIDE)
        turns.append(place - place % SIDE + (place + place // SIDE) % SIDE)
    return torch.tensor(factors, dtype=torch.float32, device=device), torch.tensor(turns).to(device)


def _transform_columns(blocks: Tensor) -> Tensor:
    for half in 1, 2, 4, 8:
        upper, lower = blocks.reshape(-1, 2, half * SIDE).unbind(1)
        blocks = torch.stack([upper + lower, upper - lower], 1)
    return blocks.view(-1, BLOCK)


def rotate(blocks: Tensor) -> Tensor:
    """Returns the rotated blocks. It adds in the order of the kernels, so it has their bits."""
    factors, turns = _factors_and_turns(blocks.device)
    return _transform_columns(_transform_columns(blocks * factors).index_select(1, turns))


@functools.lru_cache(maxsize=None)
def rotation(device: torch.device) -> Tensor:
    """Returns SIDE times the matrix of rotate(), which is faster. Its entries are 1 and -1."""
    return rotate(torch.eye(BLOCK, dtype=torch.float32, device=device)).mul_(SIDE)
