"""The rotation of a block, as in comm/compress/cpu/hadamard.h, which spreads outliers over it.

The block is a square. It gets random signs, and a Walsh-Hadamard transform of each column. Then row
r is shifted cyclically by r columns, so that a second transform mixes all values.
"""

from __future__ import annotations

import functools

import torch
from torch import Tensor

SIDE = 16  # the rotation treats a block as a square
BLOCK = SIDE * SIDE
SIGN_KEY = 0x5BD1E995  # that of with_random_sign() in comm/compress/codes.h


def random_bits(keys: Tensor) -> Tensor:
    """Returns a hash of the key for each place of a block: random_bits() of comm/compress/codes.h,
    with its multipliers. In int32, subtracting 2**32 and the masks imitate unsigned arithmetic."""
    places = torch.arange(BLOCK, dtype=torch.int32, device=keys.device)
    bits = places * (0x9E3779B9 - 2**32) ^ keys
    bits = (bits ^ bits >> 16 & 0xFFFF) * 0x7FEB352D
    bits = (bits ^ bits >> 15 & 0x1FFFF) * (0x846CA68B - 2**32)
    return bits ^ bits >> 16 & 0xFFFF


@functools.lru_cache(maxsize=None)
def _signs_and_shifts(device: torch.device) -> tuple[Tensor, Tensor]:
    """Returns the random sign of each place, divided by SIDE so that the rotation keeps the norm,
    and the place from which the shift of the rows takes its value."""
    is_negative = random_bits(torch.tensor(SIGN_KEY, dtype=torch.int32, device="cpu")) < 0
    places = torch.arange(BLOCK, device="cpu")
    rows, columns = places // SIDE, places % SIDE
    shifts = rows * SIDE + (columns + rows) % SIDE
    return (1 - 2 * is_negative.float()).div_(SIDE).to(device), shifts.to(device)


def _transform_columns(blocks: Tensor) -> Tensor:
    """Returns the unscaled Walsh-Hadamard transform of the 16 rows, in four butterfly stages."""
    for half in 1, 2, 4, 8:
        upper, lower = blocks.reshape(-1, 2, half * SIDE).unbind(1)
        blocks = torch.stack([upper + lower, upper - lower], 1)
    return blocks.view(-1, BLOCK)


def rotate(blocks: Tensor) -> Tensor:
    """Returns the rotated blocks. It adds in the order of the kernels, so it has their bits."""
    signs, shifts = _signs_and_shifts(blocks.device)
    return _transform_columns(_transform_columns(blocks * signs).index_select(1, shifts))


@functools.lru_cache(maxsize=None)
def rotation(device: torch.device) -> Tensor:
    """Returns SIDE times the matrix of rotate(), all 1 or -1; a GEMM with it is faster."""
    return rotate(torch.eye(BLOCK, dtype=torch.float32, device=device)).mul_(SIDE)
