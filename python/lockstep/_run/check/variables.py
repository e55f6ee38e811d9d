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

# A tensor with more elements than this and than the model is taken for a dataset, and is not read.
MOST_ELEMENTS = 1 << 24
SAMPLED_ELEMENTS = 256
FEWEST_ELEMENTS = 4  # smaller tensors are too often proportional by chance
# A tensor whose values vary by less than this fraction is never an average. Otherwise any balanced
# counts would be proportional to the nearly equal scales of a normalisation layer.
LEAST_SPREAD = 0.1
LEAST_COSINE = 0.9999  # for two tensors to be proportional; a copy in bfloat16 still reaches it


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
    """Returns the address of the tensor's data, or its id() if it is sparse or lazy and has
    none."""
    with swallowed(RuntimeError, ValueError):
        return local(tensor).data_ptr()
    return id(tensor)


def _profile(values: torch.Tensor) -> torch.Tensor:
    """Returns evenly spaced elements scaled to norm 1, or zeros if the elements are nearly equal.

    The dot product of two such profiles is their cosine similarity.
    """
    sample = values[:: len(values) // SAMPLED_ELEMENTS + 1].cpu().double()
    if not sample.std() > LEAST_SPREAD * sample.abs().mean():
        return torch.zeros_like(sample)
    return torch.div(sample, sample.norm())


class Weights:
    """Recognises tensors that are proportional to a parameter, or to all trained ones as one
    vector."""

    def __init__(self, state: State) -> None:
        # The profiles of the parameters are grouped by the parameter's number of elements.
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
        """Returns whether the tensor is proportional to a parameter of the same size.

        For a tensor as large as all trained parameters, its start is compared with the first of
        them.
        """
        size = local(tensor).numel()
        if size == self.total and size not in self.profiles:
            size = self.first
        if size not in self.profiles or not tensor.is_floating_point():
            return False
        cosines = torch.stack(self.profiles[size]) @ _profile(local(tensor).flatten()[:size])
        return bool((cosines > LEAST_COSINE).any())


def observe(state: State) -> Record:
    """Returns the digests of each variable, the names of the averages, and those of unreadable
    variables."""
    known = set(map(_address, state.tensors()))
    weights = Weights(state)
    largest = max(MOST_ELEMENTS, weights.total)
    digests = {}
    averages = set()
    unread = set()
    script_file = getattr(sys.modules["__main__"], "__file__", None) or "."
    home = os.path.dirname(os.path.abspath(script_file))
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
