"""The normalised format of comm/compress/patterns/normalised.h, computed by PyTorch operations.

The formulas are those of comm/compress/codes.h, and give the bits of the kernels. A row of a
payload is the 16-bit words of a block (comm/compress/payload.h), and its scale.
"""

from __future__ import annotations

import functools
import math
from typing import NamedTuple

import torch
from torch import Tensor

from ..._base.compression_plan import FILL_STEPS
from .rotation import SIDE, rotate, rotation

MEMORY_STEPS = 50
LEAST_SQUARE, LEAST_EXTENT = 0x3180, 1e-30
LEVELS_PER_UNIT = {2: 16.4, 4: 48.7, 8: 530.0}


class Squares(NamedTuple):
    """The running mean squares of some blocks in one exchange."""

    rows: Tensor  # int16, the upper halves of floats
    bits: int  # of the payload to encode
    age: int  # the earlier exchanges, up to MEMORY_STEPS

    def units(self) -> Tensor:
        return ((self.rows.clamp(min=LEAST_SQUARE) >> 1) + 0x1FC0).view(torch.bfloat16).float()


def _upper_halves(values: Tensor) -> Tensor:
    return ((values.view(torch.int32) + 0x8000) >> 16).short()


def _shrunk(blocks: Tensor) -> tuple[Tensor, Tensor, Tensor]:
    """Returns the blocks divided by their largest magnitudes, those, and which are usable."""
    extents = torch.linalg.vector_norm(blocks, math.inf, dim=1, keepdim=True)
    is_usable = (extents >= LEAST_EXTENT) & extents.isfinite()
    return blocks * extents.reciprocal().where(is_usable, 0), extents, is_usable


def _total(blocks: Tensor) -> Tensor:
    """Returns the sum of each block: down the columns, and then across them."""
    sums: Tensor = functools.reduce(torch.add, blocks.split(SIDE, 1))
    for _ in range(4):
        sums = torch.add(*sums.chunk(2, 1))
    return sums


def _shifts(bits: int, device: torch.device) -> Tensor:
    return torch.arange(0, 16, bits, dtype=torch.int16, device=device)[:, None]


def encode(blocks: Tensor, squares: Squares) -> Tensor:
    """Returns the payload of fp32 blocks."""
    (values, extents, is_usable), units, bits = _shrunk(blocks), squares.units(), squares.bits
    quotients = values / units
    sums = [_total(each * each) for each in (values, units, quotients)]
    fits = sums[2] * sums[1] <= sums[0] * (64 << 3 * bits // 2)
    total, rotated = sums[2].where(fits, sums[0]), rotate(quotients.where(fits, values))
    roots = ((total.view(torch.int32) >> 1) + 0x1FC00000).view(torch.float32)
    inverses = torch.full_like(roots, LEVELS_PER_UNIT[bits]) / roots
    levels = (rotated * inverses + 2 ** (bits - 1)).clamp_(0, 2**bits - 1).short()
    products = _total(rotated * (2 * levels + 1 - 2**bits))
    scales = _upper_halves(total / products * extents) | (~fits).short() << 15
    scales = scales.where(is_usable, (~extents.isfinite()).short() * 0x7F80)
    words = levels.view(len(blocks), bits, -1, SIDE) << _shifts(bits, blocks.device)
    return torch.cat([words.sum(2, dtype=torch.int16).flatten(1), scales], 1).view(torch.int8)


def decode(payloads: Tensor, squares: Squares) -> Tensor:
    """Returns the fp32 blocks of the sum of the payloads. The rotation of codes is exact."""
    rows = payloads.view(torch.int16).unflatten(0, (-1, len(squares.rows)))
    scales, bits = rows[..., -1:], rows.shape[2] // SIDE
    levels = (
        rows[..., :-1].unflatten(2, (bits, 1, SIDE)) >> _shifts(bits, rows.device) & 2**bits - 1
    )
    codes = (2 * levels + 1 - 2**bits).flatten(2).float() @ rotation(rows.device).T
    blocks = codes.div_(SIDE).mul_((scales & 0x7FFF).view(torch.bfloat16))
    blocks.mul_(squares.units().where(scales >= 0, 1))
    total: Tensor = functools.reduce(torch.add, blocks.unbind())
    return total.add_(0.0)  # which turns -0 into +0


def update(blocks: Tensor, squares: Squares) -> None:
    """Adds the decoded blocks to their mean squares."""
    values, _, is_usable = _shrunk(blocks)
    old = squares.rows.clamp(min=LEAST_SQUARE).view(torch.bfloat16).float()
    new = values.square_().minimum(old * (2**28 if squares.age < FILL_STEPS else 16))
    new.sub_(old).mul_(1 / min(squares.age + 1, MEMORY_STEPS)).add_(old)
    squares.rows.copy_(_upper_halves(new).where(is_usable, squares.rows))
