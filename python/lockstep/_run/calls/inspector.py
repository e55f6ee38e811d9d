"""Finds out, on the caller's thread and from what this rank knows, which site a sum is."""

from __future__ import annotations

import collections
import itertools
from collections.abc import Callable
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch import Tensor

from ..._base.torch_private_dispatch import is_in_backward
from ..isolation import Isolated, isolated
from .call import Call
from .callers import callers, calling_line
from .passes import Passes
from .sites import Found, Key, Site, gradients_in

CALLERS = 3  # tell the uses of a helper apart; the outer ones may change, as after a warm-up


class Finding(NamedTuple):
    """What one rank has found in a call."""

    key: Key
    gradients: Found  # during an observation
    site: Site | None  # if this rank's checks confirm it


class Inspector(Isolated):
    """Examines the calls on the caller's thread. If it fails, this rank doubts all of them."""

    subject = "which sums have gradients"

    def __init__(self, passes: Passes, warn: Callable[[str], None]) -> None:
        super().__init__(warn)
        self.passes = passes
        self.ordinals, self.counted_event = collections.Counter[Any](), 0

    def key_of(self, call: Call) -> Key:
        """Returns the key of a call's site, and counts the call among the alike ones of a pass."""
        if self.counted_event != self.passes.marks.events:
            self.ordinals, self.counted_event = collections.Counter(), self.passes.marks.events
        frames = tuple((e.f_code, e.f_lineno) for e in itertools.islice(callers(), CALLERS))
        alike = calling_line(), frames, is_in_backward(), *shape_of(call)
        self.ordinals[alike] += 1
        return Key(*alike, self.ordinals[alike])

    @isolated
    def gradients(self, call: Call, least: int) -> Found:
        provenance = self.passes.provenance
        return gradients_in(call, provenance, least) if provenance and _is_usable(call) else {}

    @isolated
    def confirms(self, site: Site, call: Call) -> bool:
        return _is_usable(call) and site.confirms(call, self.passes.trace_for(site, call.device))


def shape_of(call: Call) -> tuple[tuple[int, ...], torch.dtype]:
    """Returns what all members know of a sum: the sizes and the type of its parts."""
    return tuple(each.numel() for each in call.parts), call.parts[0].dtype


def has_equal_rows(call: Call) -> bool:
    """Returns whether all ranks' parts have one size. A list of parts may be uneven."""
    lists = (each for each in call.wholes if not isinstance(each, Tensor))
    return all(len({*map(torch.numel, each)}) == 1 for each in lists)


def _is_usable(call: Call) -> bool:
    """Returns whether the kernels can work on this rank's tensors in place, and send them."""
    tensors = (*call.tensors, *call.parts)
    first = tensors[0]
    is_alike = all(each.is_contiguous() and each.dtype == first.dtype for each in tensors)
    lacks_all_to_all = first.is_cuda and "cuda:gloo" in dist.get_backend_config(call.group)
    return is_alike and not lacks_all_to_all
