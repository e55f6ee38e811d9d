"""What the formats of a compressed sum have in common, and the formats bf16 and fp16.

A *block* is 256 values that share a scale, and a *row* of a payload encodes one block. kernels.py
has the integer formats.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol, Union

import torch
from torch import Tensor

from ..._base import torch_private

BLOCK = 256
HALVES = {"bf16": torch.bfloat16, "fp16": torch.float16}


class Padded(NamedTuple):
    """Tensors of one data type as flat values, in which zeros fill each up to its size."""

    tensors: list[Tensor]
    sizes: Sequence[int]

    def _with_gaps(self, filler: Tensor) -> list[Tensor]:
        pieces = []
        for tensor, size in zip(self.tensors, self.sizes):
            gap = size - tensor.numel()
            pieces += [tensor, filler[:gap]] if gap else [tensor]
        return pieces

    def flat(self) -> Tensor:
        """Returns a copy of the values."""
        widest_gap = max(size - each.numel() for each, size in zip(self.tensors, self.sizes))
        pieces = self._with_gaps(self.tensors[0].new_zeros(widest_gap))
        flat = torch_private.flatten_dense_tensors(pieces)
        return flat.clone() if len(pieces) == 1 else flat  # flattening has not copied it

    def assign(self, flat: Tensor) -> None:
        """Copies flat values into the tensors."""
        pieces = self._with_gaps(flat)
        results = torch_private.unflatten_dense_tensors(flat.to(pieces[0].dtype), pieces)
        by_piece = dict(zip(map(id, pieces), results))
        torch_private.foreach_copy_(self.tensors, [by_piece[id(each)] for each in self.tensors])


class Residual(NamedTuple):
    """The rounding errors of some blocks, twice: after the last finite step, and after this one.

    A rounding error is at most half a level, so for int8 and int4 it needs only 8 bits. The device
    knows which row is which, because the host does not learn whether a step was finite.
    """

    rows: Tensor  # [blocks, 2, row]
    source: Tensor  # [1]: the row that an encoding adds to its values
    target: Tensor  # [1]: the row that it overwrites with its error


class Squares(NamedTuple):
    """The running mean squares of some blocks in one exchange. They select the normalised format of
    comm/compress/patterns/normalised.h."""

    rows: Tensor | None  # int16, the upper halves of floats; without them, all units are 1
    bits: int  # of the payload to encode
    age: int = 0  # the earlier exchanges, up to kMemorySteps


State = Union[Residual, Squares, None]


class Format(Protocol):
    """Encodes and decodes blocks. No method reads a GPU's values on the host, unless it says so."""

    residual_row_bytes: int

    def encode(self, values: Padded, state: State, divisor: int = 1) -> Tensor:
        """Returns the payload of the values / `divisor`, and updates a residual."""

    def encode_sum(self, rows: Tensor, copies: int, divisor: int, state: State) -> Tensor:
        """Returns the payload of the sum of `copies` payloads / `divisor`; updates a residual."""

    def decode(self, received: Tensor, copies: int, values: Padded, state: State = None) -> None:
        """Writes the sum of `copies` payloads into `values`, and updates mean squares."""

    def extents(self, payload: Tensor) -> Tensor:
        """Returns a view of a payload that is finite only if the payload's values are."""


class Halves:
    """The Format of bf16 or fp16. Its residual is bf16."""

    residual_row_bytes = 2 * BLOCK

    def __init__(self, dtype: torch.dtype) -> None:
        self.dtype = dtype

    def encode(self, values: Padded, state: State, divisor: int = 1) -> Tensor:
        return self._round(values.flat().float().view(-1, BLOCK), divisor, state)

    def encode_sum(self, rows: Tensor, copies: int, divisor: int, state: State) -> Tensor:
        return self._round(self._sum(rows, copies), divisor, state)

    def decode(self, received: Tensor, copies: int, values: Padded, state: State = None) -> None:
        values.assign(self._sum(received, copies).view(-1))

    def extents(self, payload: Tensor) -> Tensor:
        return payload.view(self.dtype)

    def _sum(self, rows: Tensor, copies: int) -> Tensor:
        return self.extents(rows).view(copies, -1, BLOCK).sum(0, dtype=torch.float32)

    def _round(self, blocks: Tensor, divisor: int, state: State) -> Tensor:
        """Returns the payload of (blocks + residual) / `divisor`, and stores the new error."""
        if isinstance(state, Residual):
            blocks.add_(state.rows.index_select(1, state.source)[:, 0].view(torch.bfloat16))
        rounded = (blocks if divisor == 1 else blocks * (1 / divisor)).to(self.dtype)
        if isinstance(state, Residual):
            errors = blocks.sub_(rounded, alpha=divisor).bfloat16().view(torch.int8)
            state.rows.index_copy_(1, state.target, errors[:, None])
        return rounded.view(torch.int8)
