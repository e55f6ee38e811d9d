"""A *site* is a sum that recurs with the same callers and sizes. Its *segments* are the parts that
hold the gradient of one parameter, on all ranks and in all observed steps.

Each rank checks a later call by what its host knows: the callers, the place in the backward pass,
and whether the tensor is the parameter's own gradient. A copy of the gradients needs more. On CPUs,
witnesses compare values. That would wait for a GPU, so there the operators since the pass
are traced.
"""

from __future__ import annotations

import collections
import itertools
import weakref
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

import torch
from torch import Tensor

from .call import Call, is_plain
from .provenance import MAIN_GRAD, Provenance
from .regions import Run
from .witness import Testimony, Witness

# A call is checked in all its segments at first, and then in so many, which take turns.
CHECKED_SEGMENTS = 8
HOMES = MAIN_GRAD, "grad"  # the attributes of a parameter that hold its gradient


class Key(NamedTuple):
    """What tells one rank's sites apart."""

    line: str
    callers: tuple[object, ...]  # the innermost ones
    is_in_backward: bool
    sizes: tuple[int, ...]  # those of the call's parts
    dtype: torch.dtype
    ordinal: int  # among such calls since the backward pass began


class Segment(NamedTuple):
    """Some columns of a tensor. A reduce-scatter has a row for each rank, an all-reduce one row."""

    tensor: int
    start: int
    stop: int


class Origin(NamedTuple):
    """Whose gradient the first row of a segment is."""

    parameter: Tensor
    offset: int  # in that gradient
    home: str  # one of HOMES, if the call has that very memory, and else ""
    is_summed: bool  # it has already been summed over other ranks
    others: Sequence[Tensor]  # the parameters of the other rows


Found = dict[Segment, Origin]


def _starts(runs: Sequence[Run]) -> list[int]:
    """Returns where each run begins, and where the last one ends."""
    return list(itertools.accumulate((each.size for each in runs), initial=0))


def _is_home(parameter: Tensor | None, attribute: str, tensor: Tensor) -> bool:
    """Returns whether the tensor shares its memory with this attribute of the parameter."""
    held = getattr(parameter, attribute, None)
    if not (isinstance(held, Tensor) and is_plain(held)):
        return False
    return bool(held.untyped_storage().data_ptr() == tensor.untyped_storage().data_ptr())


def gradients_in(call: Call, provenance: Provenance, least: int) -> Found:
    """Returns the segments of at least `least` values whose rows all hold a matrix's gradient."""
    found: Found = {}
    for index, part in enumerate(call.parts):
        rows, first_row = provenance.rows_of(call, index), call.rows(index)[0]
        starts = list(map(_starts, rows))
        if any(each[-1] != part.numel() for each in starts):
            continue
        cuts, current = sorted(set().union(*starts)), [0] * len(rows)
        for start, stop in zip(cuts, cuts[1:]):  # no row changes its run between two cuts
            current = [at + 1 if own[at + 1] == start else at for at, own in zip(current, starts)]
            runs = [row[at] for row, at in zip(rows, current)]
            owners = [provenance.matrix_of(each.source, call.group) for each in runs]
            matrices = [each for each in owners if each is not None]
            if len(matrices) == len(rows) and (stop - start) * len(rows) >= least:
                offset = runs[0].offset + start - starts[0][current[0]]
                home = next((each for each in HOMES if _is_home(matrices[0], each, first_row)), "")
                is_summed = runs[0].source in provenance.summed
                origin = Origin(matrices[0], offset, home, is_summed, matrices[1:])
                found[Segment(index, start, stop)] = origin
    return found


class Check:
    """How a rank checks one segment. It does not keep a deleted model alive."""

    def __init__(self, segment: Segment, origin: Origin) -> None:
        self.segment, self.home = segment, origin.home
        self.parameter = weakref.ref(origin.parameter)
        self.all_parameters = [self.parameter, *map(weakref.ref, origin.others)]
        # A pass does not deliver the values of an earlier sum, or those that a layer has added to
        # `main_grad` itself.
        is_delivered = not origin.is_summed and getattr(origin.parameter, MAIN_GRAD, None) is None
        size = segment.stop - segment.start
        self.witness = Witness(origin.offset, size) if is_delivered else None


class Site:
    """The segments of a site by name. It has no checks if the user has declared it."""

    def __init__(self, number: int, segments: dict[str, Segment], found: Found, key: Key) -> None:
        self.number, self.segments = number, segments
        self.checks = collections.deque(Check(e, found[e]) for e in segments.values() if e in found)
        self.active = list(self.checks)  # those of the next call
        self.is_armed = False  # its witnesses have seen all passes since the previous call
        self.is_copy = not all(each.home for each in self.checks)
        # Within the backward pass, the callers are evidence enough: hooks get only gradients.
        has_witness = any(each.witness for each in self.checks)
        self.needs_trace = self.is_copy and has_witness and not key.is_in_backward
        self.has_been_traced = False

    def hooks(self, is_on_gpu: bool) -> Iterator[tuple[Tensor | None, Callable[[Tensor], None]]]:
        """Yields the parameters and the hooks with which the witnesses sample a backward pass."""
        if is_on_gpu and not self.needs_trace:
            return
        for each in self.active:
            if each.witness is not None:
                yield each.parameter(), each.witness.see

    def parameters(self) -> list[Tensor]:
        """Returns the parameters of all rows, each once."""
        held = (each() for check in self.checks for each in check.all_parameters)
        return list({id(each): each for each in held if each is not None}.values())

    def confirms(self, call: Call, trace: Provenance | None) -> bool:
        """Returns whether the call has the expected gradients. `trace` has seen the operators since
        the backward pass. Without one, a site that needs it waits for the GPU."""
        if not self.checks:
            return self.is_armed
        firsts = [call.rows(index)[0].view(-1) for index in range(len(call.parts))]
        housed = (each for each in self.active if each.home)
        is_confirmed = self.is_armed and all(
            _is_home(each.parameter(), each.home, firsts[each.segment.tensor]) for each in housed
        )
        if is_confirmed and call.device.type != "cuda":
            is_confirmed = self._values_fit(firsts)
        elif is_confirmed and self.needs_trace:
            is_confirmed = self._is_traced(call, firsts, trace)
        self._take_turns(is_confirmed)
        return is_confirmed

    def _values_fit(self, firsts: Sequence[Tensor]) -> bool:
        """Returns whether no witness objects, and one at least has recognised a copy."""
        heard = {
            each.witness.testify(
                firsts[each.segment.tensor][each.segment.start : each.segment.stop]
            )
            for each in self.active
            if each.witness is not None
        }
        is_unproven = self.is_copy and heard == {Testimony.SILENT}
        return Testimony.DIFFERS not in heard and not is_unproven

    def _is_traced(self, call: Call, firsts: Sequence[Tensor], trace: Provenance | None) -> bool:
        """Returns whether the trace has found the gradients. Until one has, the values decide."""
        if trace is None:
            return self._values_fit(firsts)
        is_found = gradients_in(call, trace, 1).keys() >= {*self.segments.values()}
        if is_found or self.has_been_traced:
            self.has_been_traced = True
            return is_found
        fits = self._values_fit(firsts)
        if fits:
            self.needs_trace = False  # hooks have made this copy during the backward pass
        return fits

    def _take_turns(self, is_confirmed: bool) -> None:
        for each in self.active:
            if each.witness is not None:
                each.witness.samples.clear()
        self.checks.rotate(-CHECKED_SEGMENTS)
        self.active = list(
            itertools.islice(self.checks, CHECKED_SEGMENTS if is_confirmed else None)
        )
