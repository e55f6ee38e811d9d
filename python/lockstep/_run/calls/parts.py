"""The tensors of a gather or a broadcast, as the bytes of each source."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence

import torch
from torch import Tensor

from .call import BROADCAST, Call
from .copies import BLOCK_BYTES

ALIGNMENT = 16  # the size of the largest data type


def _rounded_up(size: int, unit: int) -> int:
    return size + -size % unit


class SourceBytes:
    """The bytes of one source: its contiguous tensors in turn, with padding."""

    def __init__(self, tensors: Sequence[Tensor]) -> None:
        self.arrays = [each.as_strided([each.numel()], [1]).view(torch.uint8) for each in tensors]
        sizes = (_rounded_up(len(each), ALIGNMENT) for each in self.arrays)
        *self.starts, end = itertools.accumulate(sizes, initial=0)
        self.size = _rounded_up(end, BLOCK_BYTES)

    def _pairs(self, part: Tensor, first: int) -> Iterator[tuple[Tensor, Tensor]]:
        """Yields the ranges of the tensors that a part has, each with its place in the part."""
        for start, array in zip(self.starts, self.arrays):
            begin, end = max(first, start), min(first + len(part), start + len(array))
            if begin < end:
                yield array[begin - start : end - start], part[begin - first : end - first]

    def read(self, first: int, part: Tensor) -> None:
        """Copies the bytes from `first` on into `part`."""
        pairs = list(self._pairs(part, first))
        if sum(len(own) for own, _ in pairs) < len(part):
            part.zero_()
        for own, place in pairs:
            place.copy_(own)

    def write(self, first: int, part: Tensor) -> None:
        for own, place in self._pairs(part, first):
            own.copy_(place)


class Parts:
    """The input and the results of a call. Those that are not contiguous have a temporary copy."""

    def __init__(self, call: Call) -> None:
        self.call, rank, ranks = call, call.group.rank(), call.group.size()
        self.rows = list(zip(*map(call.rows, range(len(call.wholes)))))
        is_broadcast = call.collective == BROADCAST
        if is_broadcast:
            self.rows = [self.rows[0] if each == call.root else () for each in range(ranks)]
        self.dense = [[each.contiguous() for each in row] for row in self.rows]
        self.results = list(map(SourceBytes, self.dense))
        self.own = self.results[rank]
        if not is_broadcast:
            self.own = SourceBytes([each.data.contiguous() for each in call.parts])
        self.is_root = is_broadcast and rank == call.root  # its memory may be read-only

    def write(self, first: int, parts: dict[int, Tensor]) -> None:
        """Copies a piece, which begins at byte `first` of each source, into the results."""
        if not self.is_root:
            for source, part in parts.items():
                self.results[source].write(first, part)

    def write_back(self) -> None:
        """Fills the results that are not contiguous."""
        if self.is_root:
            return
        for row, dense in zip(itertools.chain(*self.rows), itertools.chain(*self.dense)):
            if dense is not row:
                row.copy_(dense)
        if self.call.collective == BROADCAST:
            return
        for whole, rows in zip(self.call.wholes, zip(*self.rows)):
            if isinstance(whole, Tensor) and not whole.is_contiguous():  # its rows may be copies
                whole.data.copy_(torch.cat(rows).view(whole.shape))
