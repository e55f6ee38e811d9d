"""The normalised format of comm/compress/patterns/normalised.h, computed by PyTorch operations.

The formulas are those of comm/compress/codes.h, and give the bits of the kernels. A row of a
payload is the 16-bit words of a block (comm/compress/payload.h), and its scale.
"""

from __future__ import annotations

import functools
import math

import torch
from torch import Tensor

from lockstep._run.compression.encoding import Squares

from .rotation import SIDE, random_bits, rotate, rotation

# codes.h explains these constants, under the same names.
FILL_STEPS, MEMORY_STEPS, FILL_BITS = 4, 50, 16
LEAST_SQUARE, LEAST_EXTENT, NUDGE = 0x2180, 1e-30, 2**-12
UNIT_SCALE, INFINITE_SCALE, PLAIN_BLOCK = 0x3F80, 0x7F80, -0x8000
LEVELS_PER_UNIT = {2: 16.4, 4: 48.7, 8: 530.0}  # by bits; optimal for normal values (Max 1960)


def _units(squares: Squares, blocks: Tensor) -> Tensor:
    """Returns the rough root of each mean square, by halving its exponent: unit_of()."""
    if (rows := squares.rows) is None:
        return blocks.new_ones(1, blocks.shape[-1])
    return ((rows >> 1) + 0x1FC0).where(rows != 0, 0).view(torch.bfloat16).float()


def _upper_halves(values: Tensor) -> Tensor:
    """Returns the bits of the nearest bfloat16 values."""
    return ((values.view(torch.int32) + 0x8000) >> 16).short()  # adds half of the last kept bit


def _shrunk(blocks: Tensor) -> tuple[Tensor, Tensor, Tensor]:
    """Returns the blocks divided by their largest magnitudes, those, and which are usable."""
    extents = torch.linalg.vector_norm(blocks, math.inf, dim=1, keepdim=True)
    is_usable = (extents >= LEAST_EXTENT) & extents.isfinite()
    return blocks * extents.reciprocal().where(is_usable, 0), extents, is_usable


def _total(blocks: Tensor) -> Tensor:
    """Returns the sum of each block: down the columns, and then across them."""
    sums: Tensor = functools.reduce(torch.add, blocks.split(SIDE, 1))
    for _ in range(4):  # halves the 16 columns down to one
        sums = torch.add(*sums.chunk(2, 1))
    return sums


def _shifts(bits: int, device: torch.device) -> Tensor:
    """Returns the bit position of each code in a 16-bit word, as a column."""
    return torch.arange(0, 16, bits, dtype=torch.int16, device=device)[:, None]


def _plain(blocks: Tensor, extents: Tensor, is_usable: Tensor, bits: int) -> tuple[Tensor, Tensor]:
    """Returns the levels and the scales of blocks that are neither divided nor rotated."""
    top = 2 ** (bits - 1) - 1
    steps = extents / torch.full_like(extents, top)  # a GPU would multiply by 1 / top
    scales = ((steps.view(torch.int32) + 0xFFFF) >> 16).short()  # bfloat16, rounded up
    if bits == FILL_BITS:
        scales.fill_(UNIT_SCALE)
    scales = scales.where(is_usable, (~extents.isfinite()).short() * INFINITE_SCALE)
    scaled = blocks * scales.view(torch.bfloat16).float().reciprocal().where(is_usable, 0)
    if bits == FILL_BITS:
        return _upper_halves(scaled), scales | PLAIN_BLOCK
    # Stochastic rounding: 24 bits of a hash of each value are uniform noise in [0, 1).
    noise = (random_bits(scaled.view(torch.int32)) >> 8 & 0xFFFFFF).float().mul_(2**-24)
    codes = noise.add_(scaled.abs()).clamp_(max=top).floor_().copysign_(scaled)
    return codes.short() + top, scales | PLAIN_BLOCK


def _rotated(values: Tensor, extents: Tensor, squares: Squares) -> tuple[Tensor, Tensor, Tensor]:
    """Returns the levels and the scales of shrunk blocks, and whether the units fit them."""
    units, bits = _units(squares, values), squares.bits
    quotients = values / units.where(units > 0, 1)
    of_values, of_units, total = (_total(each * each) for each in (values, units, quotients))
    # Dividing by the units may multiply the squared error of the 256 values by at most 16.
    is_precise = total * of_units < of_values * (16 * 256)
    fits = is_precise & ((units > 0) == (values != 0)).all(1, keepdim=True)
    rotated = rotate(quotients)
    roots = ((total.view(torch.int32) >> 1) + 0x1FC00000).view(torch.float32)  # rough_root()
    inverses = torch.full_like(roots, LEVELS_PER_UNIT[bits]) / roots
    levels = (rotated * inverses + 2 ** (bits - 1)).clamp_(0, 2**bits - 1).short()
    products = _total(rotated * (2 * levels + 1 - 2**bits))  # the codes are odd: -3, -1, 1, 3
    return levels, _upper_halves(total / products * extents), fits


def encode(blocks: Tensor, squares: Squares) -> Tensor:
    """Returns the payload of fp32 blocks."""
    (values, extents, is_usable), bits = _shrunk(blocks), squares.bits
    levels, scales = _plain(blocks, extents, is_usable, bits)
    if bits != FILL_BITS:
        rotated_levels, rotated_scales, fits = _rotated(values, extents, squares)
        levels, scales = rotated_levels.where(fits, levels), rotated_scales.where(fits, scales)
    words = levels.view(len(blocks), bits, -1, SIDE) << _shifts(bits, blocks.device)
    return torch.cat([words.sum(2, dtype=torch.int16).flatten(1), scales], 1).view(torch.int8)


def decode(payloads: Tensor, copies: int, squares: Squares) -> Tensor:
    """Returns the fp32 blocks of the sum of the payloads. The rotation of codes is exact."""
    rows = payloads.view(torch.int16).unflatten(0, (copies, -1))
    words, scales, bits = rows[..., :-1], rows[..., -1:], rows.shape[2] // SIDE
    factors = (scales & 0x7FFF).view(torch.bfloat16).float()
    if bits == FILL_BITS:
        blocks = words.view(torch.bfloat16) * factors
    else:
        levels = words.unflatten(2, (bits, 1, SIDE)) >> _shifts(bits, rows.device) & 2**bits - 1
        codes = (2 * levels + 1 - 2**bits).flatten(2).float()
        rotated = (codes @ rotation(rows.device).T).div_(SIDE).add_(NUDGE).mul_(factors)
        plain = codes.add_(1).div_(2).mul_(factors)
        blocks = rotated.mul_(_units(squares, rotated)).where(scales >= 0, plain)
    total: Tensor = functools.reduce(torch.add, blocks.unbind())
    return total.add_(0.0)  # which turns -0 into +0


def update(blocks: Tensor, squares: Squares) -> None:
    """Adds the decoded blocks to their mean squares."""
    if (rows := squares.rows) is None:
        return
    values, _, is_usable = _shrunk(blocks)
    old = rows.view(torch.bfloat16).float()
    # A spike raises an old square by at most (16 - 1) / MEMORY_STEPS.
    most = (16 * old).where((rows != 0) & (squares.age >= FILL_STEPS), 1)
    new = values.square().minimum(most)
    new.sub_(old).mul_(1 / min(squares.age + 1, MEMORY_STEPS)).add_(old)
    is_changed = is_usable & ((rows != 0) | (values != 0))
    rows.copy_(_upper_halves(new).clamp_(min=LEAST_SQUARE).where(is_changed, rows))
