"""int8 and int4 of comm/compress/script_job.h, computed by PyTorch operations."""

from __future__ import annotations

import math

import torch
from torch import Tensor

from lockstep._run.compression.encoding import Padded, Residual, Squares, State

from . import normalised
from .rotation import BLOCK, SIDE, rotation

LEVELS = {"int8": 127, "int4": 7}
SMALLEST_SCALE = 1e-35  # as in comm/compress/codes.h


class Operations:
    """Encodes and decodes one format.

    A rotation spreads the outliers of a block over all its values, so that one scale fits them. It
    is linear, so it is applied once before all sums, and undone once after them.
    """

    def __init__(self, name: str, rotates: bool = False) -> None:
        self.rotates = rotates
        self.levels = LEVELS[name]
        self.code_bytes = BLOCK // 2 if name == "int4" else BLOCK
        self.row_bytes = self.code_bytes + 2  # with a bf16 scale

    def encode(self, values: Padded, state: State, divisor: int = 1) -> Tensor:
        """Returns the payload of the rotated values / `divisor`, and updates a residual."""
        blocks = values.flat().float().view(-1, BLOCK)
        if isinstance(state, Squares):
            return normalised.encode(blocks.mul_(1 / divisor), state)
        if self.rotates:
            blocks = (blocks @ rotation(blocks.device)).div_(SIDE)
        return self._feed_back(blocks, divisor, state)

    def encode_sum(self, rows: Tensor, copies: int, divisor: int, state: State) -> Tensor:
        """Returns the payload of the sum of `copies` payloads / `divisor`; updates a residual."""
        if isinstance(state, Squares):
            blocks = normalised.decode(rows, copies, state).mul_(1 / divisor)
            return normalised.encode(blocks, state)
        return self._feed_back(self._blocks(rows, copies), divisor, state)

    def decode(self, received: Tensor, copies: int, values: Padded, state: State = None) -> None:
        """Writes the sum of `copies` payloads, rotated back, into `values`, and updates mean
        squares. One payload gives the same bits on every device."""
        if isinstance(state, Squares):
            blocks = normalised.decode(received, copies, state)
            normalised.update(blocks, state)
            return values.assign(blocks.view(-1))
        # Adding zero turns -0 into +0, so that no implementation differs in that bit.
        values.assign(self._blocks(received, copies, self.rotates).add_(0.0).view(-1))

    def extents(self, payload: Tensor) -> Tensor:
        """Returns a view of a payload that is finite only if the payload's values are."""
        return payload.view(torch.bfloat16)[:, -1:]

    def _feed_back(self, blocks: Tensor, divisor: int, residual: Residual | None) -> Tensor:
        """Returns the payload of (blocks + residual) / `divisor`, and stores the new error."""
        stored = Operations("int8")
        if residual is not None:
            blocks.add_(stored._blocks(residual.rows.index_select(1, residual.source)[:, 0]))
        payload = self._payload(blocks if divisor == 1 else blocks * (1 / divisor))
        if residual is not None:
            errors = stored._payload(blocks.sub_(self._blocks(payload), alpha=divisor))
            residual.rows.index_copy_(1, residual.target, errors[:, None])
        return payload

    def _payload(self, blocks: Tensor) -> Tensor:
        """Returns the rows of bytes that encode the blocks.

        A row is the codes and a bfloat16 scale. The scale is rounded up, and is
        infinite if a value is not finite. A byte of int4 is one code plus 16 times another.
        """
        scales = torch.linalg.vector_norm(blocks, math.inf, dim=1, keepdim=True).div_(self.levels)
        scales.nan_to_num_(math.inf, math.inf).masked_fill_(scales < SMALLEST_SCALE, 0)
        scales.view(torch.int32).add_(0xFFFF)  # rounds the upper half, a bfloat16, up
        upper_halves = scales.view(torch.bfloat16)[:, 1:]
        payload = blocks.new_empty(len(blocks), self.row_bytes, dtype=torch.int8)
        self.extents(payload).copy_(upper_halves)
        codes = blocks.mul(upper_halves.float().reciprocal_().nan_to_num_(0, 0)).round_()
        if self.code_bytes < BLOCK:
            codes = codes[:, : self.code_bytes].add(codes[:, self.code_bytes :], alpha=16)
        payload[:, : self.code_bytes].copy_(codes)
        return payload

    def _blocks(self, payload: Tensor, copies: int = 1, rotates: bool = False) -> Tensor:
        """Returns the fp32 blocks of the sum of `copies` payloads.

        Of one payload it rotates the codes, whose sums are exact in any order and also with TF32.
        """
        if copies > 1:
            total = self._blocks(payload).view(copies, -1, BLOCK).sum(0)
            return (total @ rotation(total.device).T).div_(SIDE) if rotates else total
        codes = payload[:, : self.code_bytes].float()
        if self.code_bytes < BLOCK:
            upper = codes.div(16).round_()
            codes = torch.cat([codes.sub_(upper, alpha=16), upper], 1)
        if rotates:
            codes = (codes @ rotation(codes.device).T).div_(SIDE)
        return codes.mul_(self.extents(payload).float())
