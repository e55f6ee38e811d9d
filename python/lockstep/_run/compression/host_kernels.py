"""Runs the normalised format on CPU tensors with the loops of liblockstep, which give the bits of
normalised.py in a fraction of its time."""

from __future__ import annotations

from ctypes import Structure, byref, c_int, c_int64, c_void_p
from typing import Any

import torch
from torch import Tensor

from ..._base.library import library
from .encoding import Operations
from .normalised import UNIT_SCALE, Squares
from .rotation import BLOCK, SIDE


class Blocks(Structure):
    """A NormalisedBlocks of comm/compress/payload.h."""

    _fields_ = [("scales", c_void_p), ("words", c_void_p), ("bits", c_int), ("squares", c_void_p)]


def _call(function: str, values: Tensor, *arguments: Any) -> None:
    addresses = (c_void_p(e.data_ptr()) if isinstance(e, Tensor) else e for e in arguments)
    loop = getattr(library(), f"lockstep_private_{function}")
    loop(c_void_p(values.data_ptr()), c_int64(values.numel()), *addresses)


def _run(function: str, values: Tensor, words: Tensor, scales: Tensor, squares: Squares) -> None:
    """Calls a loop of the library on a payload. Without mean squares, all of them are 1."""
    rows = words.new_full(values.shape, UNIT_SCALE) if squares.rows is None else squares.rows
    blocks = Blocks(scales.data_ptr(), words.data_ptr(), words.shape[1] // SIDE, rows.data_ptr())
    _call(function, values, byref(blocks))


class HostKernels(Operations):
    def encode_normalised(self, blocks: Tensor, squares: Squares) -> Tensor:
        words = blocks.new_empty(len(blocks), SIDE * squares.bits, dtype=torch.int16)
        scales = words.new_empty(len(blocks), 1)
        _run("encode_normalised", blocks, words, scales, squares)
        return torch.cat([words, scales], 1).view(torch.int8)

    def decode_normalised(self, payloads: Tensor, copies: int, squares: Squares) -> Tensor:
        sums = payloads.new_zeros(len(payloads) // copies, BLOCK, dtype=torch.float32)
        for rows in payloads.view(torch.int16).chunk(copies):
            words, scales = rows[:, :-1].contiguous(), rows[:, -1].contiguous()
            _run("decode_normalised", sums, words, scales, squares)
        return sums

    def update_squares(self, blocks: Tensor, squares: Squares) -> None:
        if (rows := squares.rows) is not None:
            _call("update_squares", blocks, rows, torch.empty_like(rows), squares.age)
