"""Finds the tensors that a script keeps outside its parameters and optimizers, and reduces them to
digests.

A variable is one such tensor, or all that one container holds. An average is a variable that has
been proportional to a parameter, as every kind of moving average of the weights is when it starts.
"""

from __future__ import annotations

import collections
import os
import sys
import traceback
from typing import Any

import torch

from ..._base.held_tensors import MOST_ENTRIES, held_tensors, name_of
from ..._base.messages import OWN_FILES
from ..._base.swallowed import swallowed
from .. import script
from .journal import Record
from .state import State, digest, local

MOST_ELEMENTS = 1 << 24  # of a tensor that is larger than the model; more are a dataset
SAMPLED_ELEMENTS = 256
FEWEST_ELEMENTS = 4  # fewer are too often proportional by chance
# the scales of a normalisation layer would be proportional to any balanced counts
LEAST_SPREAD = 0.1
LEAST_COSINE = 0.9999  # allows for a copy in bfloat16


def _roots() -> dict[str, Any]:
    """Returns the script's globals, and the local variables of the functions that are running the
    step."""
    frames = []
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_code is script.execute.__code__:
            break
        is_torch = frame.f_globals.get("__name__", "").startswith("torch.")
        if not is_torch and not frame.f_code.co_filename.startswith(OWN_FILES):
            frames.append(frame)
    roots = dict(vars(sys.modules["__main__"]))
    for frame in reversed(frames):
        for name, value in frame.f_locals.items():
            if roots.setdefault(name, value) is not value:
                roots[f"{frame.f_code.co_name}().{name}"] = value
    return {name: value for name, value in roots.items() if not name.startswith("__")}


def _address(tensor: torch.Tensor) -> int:
    with swallowed(RuntimeError, ValueError):  # a sparse or lazy tensor has none
        return local(tensor).data_ptr()
    return id(tensor)


def _profile(values: torch.Tensor) -> torch.Tensor:
    """Returns a sample with norm 1, so that the product of two is their cosine. Nearly equal values
    give zeros."""
    sample = values[:: len(values) // SAMPLED_ELEMENTS + 1].cpu().double()
    if not sample.std() > LEAST_SPREAD * sample.abs().mean():
        return torch.zeros_like(sample)
    return torch.div(sample, sample.norm())


class Weights:
    """Recognises tensors that are proportional to a parameter, or to all trained ones as one
    vector."""

    def __init__(self, state: State) -> None:
        # by the number of elements
        self.profiles: dict[int, list[torch.Tensor]] = collections.defaultdict(list)
        for parameter in state.parameters():
            with swallowed(RuntimeError, ValueError):
                if digest(parameter) and local(parameter).numel() >= FEWEST_ELEMENTS:
                    self.profiles[local(parameter).numel()].append(
                        _profile(local(parameter).flatten())
                    )
        sizes = [local(each).numel() for each in state.trained_parameters()]
        self.total = sum(sizes)
        self.first = sizes[0] if sizes else 0

    def resemble(self, tensor: torch.Tensor) -> bool:
        size = local(tensor).numel()
        if size == self.total and size not in self.profiles:
            size = self.first
        if size not in self.profiles or not tensor.is_floating_point():
            return False
        cosines = torch.stack(self.profiles[size]) @ _profile(local(tensor).flatten()[:size])
        return bool((cosines > LEAST_COSINE).any())


def observe(state: State) -> Record:
    """Returns the digests of each variable, and the names of the averages and of those that it
    cannot read."""
    known = set(map(_address, state.tensors()))
    weights = Weights(state)
    largest = max(MOST_ELEMENTS, weights.total)
    digests = {}
    averages = set()
    unread = set()
    home = os.path.dirname(
        os.path.abspath(getattr(sys.modules["__main__"], "__file__", None) or ".")
    )
    for find, found in held_tensors(home, _roots()):
        name = name_of(find)
        tensors = [each for each in found if _address(each) not in known and _address(each) != 0]
        if not tensors:
            continue
        unread.add(name)
        with swallowed(RuntimeError, ValueError):
            if len(found) > MOST_ENTRIES or any(each.numel() > largest for each in tensors):
                continue
            digests[name] = list(map(digest, tensors))
            if all(digests[name]):
                unread.remove(name)
                if any(map(weights.resemble, tensors)):
                    averages.add(name)
    return dict(digests=digests, averages=sorted(averages), unread=sorted(unread))
