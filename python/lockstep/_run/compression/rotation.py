"""The rotation of a block, as in comm/compress/cpu/hadamard.h."""

from __future__ import annotations

import functools

import torch
from torch import Tensor

SIDE = 16  # the rotation treats a block as a square
BLOCK = SIDE * SIDE


def random_bits(keys: Tensor) -> Tensor:
    """Returns random_bits() of comm/compress/codes.h for each place of a block, with int32 keys."""
    places = torch.arange(BLOCK, dtype=torch.int32, device=keys.device)
    bits = places * (0x9E3779B9 - 2**32) ^ keys
    bits = (bits ^ bits >> 16 & 0xFFFF) * 0x7FEB352D
    bits = (bits ^ bits >> 15 & 0x1FFFF) * (0x846CA68B - 2**32)
    return bits ^ bits >> 16 & 0xFFFF


@functools.lru_cache(maxsize=None)
def _factors_and_turns(device: torch.device) -> tuple[Tensor, Tensor]:
    """Returns each value's random sign / SIDE, and the indices that turn row r by r columns."""
    is_negative = random_bits(torch.tensor(0x5BD1E995, dtype=torch.int32, device="cpu")) < 0
    places = torch.arange(BLOCK, device="cpu")
    turns = places - places % SIDE + (places + places // SIDE) % SIDE
    return (1 - 2 * is_negative.float()).div_(SIDE).to(device), turns.to(device)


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
