"""Records which parts of which storages hold the gradient of which parameter.

The values of a tensor, in the order of its indices, are described as *runs*.
"""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from torch import Tensor
from torch.utils.weak import WeakIdKeyDictionary

from .call import is_plain

UNKNOWN, ZERO = -1, 0  # the other sources stand for the gradient of a parameter
MOST_ROWS = 1024  # a view with gaps is followed row by row


class Run(NamedTuple):
    """Consecutive values of one gradient, up to a factor, or zeros, or unknown values."""

    size: int
    source: int
    offset: int = 0  # of the first value, in the gradient


class Piece(NamedTuple):
    """A run in a storage."""

    start: int
    stop: int
    source: int
    offset: int = 0
    layout: Any = None  # the shape and the strides, unless the values are stored in order

    def within(self, start: int, stop: int) -> Piece:
        """Returns the part in a range. Cutting a piece with a layout makes its values unknown."""
        start, stop = max(start, self.start), min(stop, self.stop)
        is_broken = self.layout is not None and stop - start < self.stop - self.start
        source = UNKNOWN if is_broken else self.source
        return Piece(start, stop, source, self.offset + start - self.start, self.layout)


def merged(runs: Iterable[Run]) -> list[Run]:
    """Returns the fewest runs that describe the same values."""
    result: list[Run] = []
    for run in (each for each in runs if each.size):
        run = run if run.source > ZERO else Run(run.size, run.source)
        last = result[-1] if result else Run(0, UNKNOWN - 1)  # which matches no source
        follows = run.source <= ZERO or run.offset == last.offset + last.size
        if run.source == last.source and follows:
            result[-1] = last._replace(size=last.size + run.size)
        else:
            result.append(run)
    return result


def _in_rows(runs: Sequence[Run], size: int) -> Iterator[list[Run]]:
    """Yields the runs of each `size` values."""
    row, room = [], size
    for run in runs:
        while run.size:
            taken = min(run.size, room)
            row.append(run._replace(size=taken))
            run, room = Run(run.size - taken, run.source, run.offset + taken), room - taken
            if not room:
                yield row
                row, room = [], size


def _placed(runs: Sequence[Run], start: int, layout: Any) -> Iterator[Piece]:
    """Yields the runs as consecutive pieces of a storage. Zeros need no layout."""
    for run in runs:
        stored = layout if run.source > ZERO else None
        yield Piece(start, start + run.size, run.source, run.offset, stored)
        start += run.size


def _are_known(runs: Sequence[Run], size: int) -> bool:
    return sum(each.size for each in runs) == size and any(each.source != UNKNOWN for each in runs)


def _span(tensor: Tensor) -> tuple[int, int]:
    """Returns the range of storage elements from a tensor's first value to past its last."""
    extent = sum((size - 1) * stride for size, stride in zip(tensor.shape, tensor.stride()))
    start = int(tensor.storage_offset())
    return start, start + extent + 1


def _layout(tensor: Tensor) -> Any:
    return None if tensor.is_contiguous() else (tensor.shape, tensor.stride())


def _has_rows(tensor: Tensor, start: int, stop: int) -> bool:
    """Returns whether a view with this _span() has gaps, and few enough rows to follow each."""
    return stop - start != tensor.numel() and tensor.ndim > 1 and len(tensor) <= MOST_ROWS


class Regions:
    """Forgets a storage when PyTorch frees it."""

    def __init__(self) -> None:
        self.storages = WeakIdKeyDictionary()  # the data type and the sorted pieces of each

    def _pieces(self, tensor: Tensor) -> list[Piece] | None:
        dtype, pieces = self.storages.get(tensor.untyped_storage(), (None, None))
        return pieces if dtype == tensor.dtype else None

    @staticmethod
    def _overlapping(pieces: list[Piece], start: int, stop: int) -> slice:
        """Returns the slice of the sorted pieces that overlap the range from `start` to `stop`."""
        first = bisect.bisect_left(pieces, (start,))
        first -= 1 if first and pieces[first - 1].stop > start else 0
        return slice(first, bisect.bisect_left(pieces, (stop,)))

    def read(self, tensor: Tensor) -> list[Run]:
        """Returns the runs of a tensor's values. In a permuted view, only a single run is known."""
        pieces = self._pieces(tensor) if is_plain(tensor) and tensor.numel() else None
        if not pieces:
            return merged([Run(tensor.numel(), UNKNOWN)])
        (start, stop), layout = _span(tensor), _layout(tensor)
        overlapping = pieces[self._overlapping(pieces, start, stop)]
        found = [each.within(start, stop) for each in overlapping]
        if layout is not None and _has_rows(tensor, start, stop):
            return merged(itertools.chain.from_iterable(map(self.read, tensor.unbind())))
        runs: list[Run] = []
        for piece in found:
            source = piece.source if piece.layout == layout or piece.source == ZERO else UNKNOWN
            gap = Run(piece.start - start, UNKNOWN)
            runs += gap, Run(piece.stop - piece.start, source, piece.offset)
            start = piece.stop
        runs = merged([*runs, Run(stop - start, UNKNOWN)])
        if layout is None:
            return runs
        return [(runs[0] if len(runs) == 1 else Run(0, UNKNOWN))._replace(size=tensor.numel())]

    def write(self, tensor: Tensor, runs: Sequence[Run] = ()) -> None:
        """Records the new values of a tensor, which are unknown unless the runs have its size."""
        if not (is_plain(tensor) and tensor.numel()):
            return
        is_known = _are_known(runs, tensor.numel())
        if (pieces := self._pieces(tensor)) is None:
            self.storages.pop(tensor.untyped_storage(), None)  # it may have another data type
            if not is_known:
                return
            pieces = []
            self.storages[tensor.untyped_storage()] = tensor.dtype, pieces
        (start, stop), layout = _span(tensor), _layout(tensor)
        if layout is not None and _has_rows(tensor, start, stop):
            rows = _in_rows(runs, tensor[0].numel()) if is_known else itertools.repeat([])
            for row, own in zip(tensor.unbind(), rows):
                self.write(row, own)
            return
        # In another layout, only one run without gaps is still one piece of the storage.
        is_one_piece = len(runs) == 1 and stop - start == tensor.numel()
        is_stored = is_known and (layout is None or is_one_piece)
        self._replace(pieces, start, stop, _placed(runs, start, layout) if is_stored else [])

    def _replace(self, pieces: list[Piece], start: int, stop: int, new: Iterable[Piece]) -> None:
        """Puts `new` in place of a range of the pieces. Unknown values are not stored."""
        place = self._overlapping(pieces, start, stop)
        old = pieces[place]
        before = [each.within(0, start) for each in old[:1] if each.start < start]
        after = [each.within(stop, each.stop) for each in old[-1:] if each.stop > stop]
        pieces[place] = [each for each in (*before, *new, *after) if each.source != UNKNOWN]
