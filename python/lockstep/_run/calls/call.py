"""One call of a collective, in a form that does not depend on the function that was called."""

from __future__ import annotations

import functools
import os
import re
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from types import CodeType, FrameType
from typing import Any, Union

import torch
from torch import Tensor

from ..._base.messages import OWN_FILES
from ..._base.torch_private import backend_of
from .ledger import OTHER, Entry

ALL_REDUCE, REDUCE_SCATTER = "all-reduce", "reduce-scatter"
ALL_GATHER, BROADCAST = "all-gather", "broadcast"
ALL_TO_ALL, SEND, TO_ROOT = "all-to-all", "send", "reduce or gather"
# The line of a call is outside PyTorch's dispatch, and outside functions that only pass it on.
PLUMBING = re.compile(
    r"/functools\.py|/torch/(_[a-z]|autograd/|utils/|nn/|distributed/(.*c10d|_func))"
)
PASSING_ON = re.compile(
    r"_?(all_?reduce|reduce_scatter|all_?gather|broadcast)(_\w*(single|tensor|base|fn))?|.*wrap.*"
)
Whole = Union[Tensor, Sequence[Tensor]]  # a tensor, or a list with its part of each rank


def tensors_in(argument: Any) -> list[Tensor]:
    """Returns the tensors in nested lists."""
    if isinstance(argument, (list, tuple)):
        return [each for member in argument for each in tensors_in(member)]
    return [argument] if isinstance(argument, Tensor) else []


def is_plain(tensor: Tensor) -> bool:
    """Returns whether a tensor has ordinary memory, unlike a sparse one or a DTensor."""
    is_dense = tensor.layout == torch.strided and not (tensor.is_quantized or tensor.is_nested)
    return is_dense and not tensor.is_meta and type(tensor) in (Tensor, torch.nn.Parameter)


@functools.cache
def _is_plumbing(code: CodeType) -> bool:
    """Returns whether a function only passes a collective on, so that messages name its caller."""
    is_internal = code.co_filename.startswith(OWN_FILES) or PLUMBING.search(code.co_filename)
    return bool(is_internal or PASSING_ON.fullmatch(code.co_name))


def calling_line() -> str:
    """Returns the line of the script or the library that is calling, such as "train.py:52"."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and _is_plumbing(frame.f_code):
        frame = frame.f_back
    if frame is None:  # a GPU's backward pass has its own thread
        return "the backward pass"
    return f"{os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}"


def scatters_by_all_reduce(group: Any, device: torch.device) -> bool:
    """Returns whether a reduce-scatter sends as much as an all-reduce, as Gloo's does, not half."""
    return backend_of(device, group) == "gloo"


@dataclass
class Call:
    """A sum reads `wholes` and writes `parts`, and a gather or a broadcast does the opposite. In
    an all-reduce and a broadcast, a part is as large as its whole, and usually is the whole."""

    collective: str
    group: Any
    wholes: Sequence[Whole]
    parts: Sequence[Tensor]
    averages: bool = False
    root: int = 0
    is_async: bool = False
    entry: Entry = field(default_factory=lambda: Entry(OTHER, ""))  # takes the bytes that it sends

    @functools.cached_property
    def line(self) -> str:
        return calling_line()

    @functools.cached_property
    def tensors(self) -> list[Tensor]:
        return tensors_in(self.wholes)

    @property
    def device(self) -> torch.device:
        return self.tensors[0].device

    @property
    def exact_bytes(self) -> float:
        """Returns what this rank sends if the backend executes the call, by the usual algorithm."""
        size = sum(each.nbytes for each in self.tensors if each.layout == torch.strided)
        ranks, is_root = int(self.group.size()), self.root == self.group.rank()
        if self.collective == BROADCAST:  # all ranks but one pass it on
            return size if is_root else size * (ranks - 2) / (ranks - 1)
        if self.collective in (SEND, TO_ROOT):
            return 0 if self.collective == TO_ROOT and is_root else size
        is_doubled = self.collective == ALL_REDUCE or (
            self.collective == REDUCE_SCATTER and scatters_by_all_reduce(self.group, self.device)
        )
        return size * (1 - 1 / ranks) * (2 if is_doubled else 1)

    @property
    def is_regular(self) -> bool:
        """Returns whether the tensors are dense and match in type and size, as lane.py needs."""
        copies = self.group.size() if self.collective in (ALL_GATHER, REDUCE_SCATTER) else 1
        for whole, part in zip(self.wholes, self.parts):
            tensors = tensors_in(whole)
            kinds = {(each.dtype, each.device) for each in (part, *tensors)}
            if len(kinds) > 1 or not all(map(is_plain, (part, *tensors))):
                return False
            if isinstance(whole, Tensor):
                if whole.numel() != copies * part.numel():
                    return False
            elif len(whole) != copies or whole[self.group.rank()].numel() != part.numel():
                return False
        return len(self.wholes) == len(self.parts)

    def rows(self, index: int) -> Sequence[Tensor]:
        """Returns each rank's part of `wholes[index]`, as copies if that is not contiguous. An
        all-reduce or a broadcast has one row, the whole itself."""
        whole = self.wholes[index]
        if not isinstance(whole, Tensor):
            return [each.data for each in whole]
        if self.collective in (ALL_REDUCE, BROADCAST):
            return [whole.data]
        return whole.data.reshape(self.group.size(), self.parts[index].numel()).unbind()
