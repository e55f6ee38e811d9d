"""A *site* is a sum that recurs with the same line and sizes. Its *segments* are the parts that
hold the gradient of one parameter, on all ranks and in all observed steps."""

from __future__ import annotations

import collections
import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import torch
from torch import Tensor

from .call import Call
from .provenance import Provenance, parameter_names
from .regions import Run
from .witness import Witness

# A call is checked in all its segments at first, and then in so many, which take turns.
WITNESSES = 8


class Key(NamedTuple):
    line: str
    sizes: tuple[int, ...]  # those of the call's parts
    dtype: torch.dtype
    ordinal: int  # among such calls since the backward pass began


class Segment(NamedTuple):
    """Some columns of a tensor. A reduce-scatter has a row for each rank, an all-reduce one row."""

    tensor: int
    start: int
    stop: int


Found = dict[Segment, tuple[Tensor, int]]  # the parameter and the offset of each first row


def _starts(runs: Sequence[Run]) -> list[int]:
    """Returns where each run begins, and where the last one ends."""
    return list(itertools.accumulate((each.size for each in runs), initial=0))


def gradients_in(call: Call, provenance: Provenance, least: int) -> Found:
    """Returns the segments of at least `least` values whose rows all hold a matrix's gradient."""
    found: Found = {}
    for index, part in enumerate(call.parts):
        rows = [provenance.regions.read(each) for each in call.rows(index)]
        starts = list(map(_starts, rows))
        if any(each[-1] != part.numel() for each in starts):
            continue
        cuts, current = sorted(set().union(*starts)), [0] * len(rows)
        for start, stop in zip(cuts, cuts[1:]):  # no row changes its run between two cuts
            current = [at + 1 if own[at + 1] == start else at for at, own in zip(current, starts)]
            runs = [row[at] for row, at in zip(rows, current)]
            owners = [provenance.matrices.get(each.source) for each in runs]
            matrices = [each for each in owners if each is not None]
            if len(matrices) == len(rows) and (stop - start) * len(rows) >= least:
                offset = runs[0].offset + start - starts[0][current[0]]
                found[Segment(index, start, stop)] = matrices[0], offset
    return found


def named(
    sites: Mapping[Key, Sequence[Segment]], found: Mapping[Key, Found]
) -> Iterator[list[str]]:
    """Yields the names of each site's segments: the parameter or the line, with #N if repeated."""
    names, counts = parameter_names(), collections.Counter[str]()
    for key, segments in sites.items():
        own = []
        for each in segments:
            name = names.get(id(found[key][each][0]), key.line) if key in found else key.line
            counts[name] += 1
            own.append(name if counts[name] == 1 else f"{name}#{counts[name]}")
        yield own


class Site:
    """The segments of a site by name, and their witnesses, unless the user has declared it."""

    def __init__(self, number: int, segments: dict[str, Segment], found: Found) -> None:
        self.number, self.segments = number, segments
        self.witnesses = collections.deque(
            (each, Witness(*found[each], each.stop - each.start))
            for each in segments.values()
            if each in found
        )
        self.active = list(self.witnesses)  # those that sample the passes before the next call

    def confirms(self, call: Call) -> bool:
        """Returns whether the call has the expected gradients. On a GPU, it waits for them."""
        firsts = {index: call.rows(index)[0].view(-1) for index in range(len(call.parts))}
        answers = [
            witness.confirms(firsts[each.tensor][each.start : each.stop])
            for each, witness in self.active
        ]
        is_confirmed = all(answers)
        self.witnesses.rotate(-WITNESSES)
        self.active = list(itertools.islice(self.witnesses, WITNESSES if is_confirmed else None))
        return is_confirmed
