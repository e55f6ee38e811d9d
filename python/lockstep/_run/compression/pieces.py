"""Cuts gradients into *pieces*, which are encoded and sent one after the other. The temporary
tensors of compression then have the size of a piece, however large a call or a parameter is."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from .encoding import BLOCK

# At four bits, a piece takes 7 ms at 10 Gbit/s, which hides the launches of its kernels.
PIECE_VALUES = 1 << 24
# A reduce-scatter uses these while the script's peak of GPU memory is unknown, or too high.
SMALL_PIECE_VALUES = 1 << 21


class Span(NamedTuple):
    """A range of values in the tensor with this number."""

    tensor: int
    values: slice


def spans_of(size: int, limit: int) -> list[slice]:
    """Returns ranges of at most `limit` values, or of one block, that cover `size` values. Each
    begins at a block, so that a value is rounded as it would be in the whole tensor."""
    length = max(limit // BLOCK, 1) * BLOCK
    return [slice(start, min(start + length, size)) for start in range(0, size, length)]


def pieces_of(sizes: Sequence[int], limit: int) -> Iterator[list[Span]]:
    """Yields pieces of at most `limit` values, which cover tensors of these sizes in order."""
    piece: list[Span] = []
    filled = 0
    for tensor, size in enumerate(sizes):
        for values in spans_of(size, limit):
            length = values.stop - values.start
            if piece and filled + length > limit:
                yield piece
                piece, filled = [], 0
            piece.append(Span(tensor, values))
            filled += length
    if piece:
        yield piece
