"""Passes PyTorch's functional collectives to the interception, through a kernel in Python that
precedes each operator's own."""

from __future__ import annotations

import functools
from typing import Any, Protocol

import torch
from torch import Tensor

from ..._base import torch_private_dispatch as private
from .call import ALL_GATHER, ALL_REDUCE, BROADCAST, REDUCE_SCATTER, Call, is_plain, tensors_in
from .lane import Lane

# For each operator: its collective, and the position of the group among its arguments.
OPERATORS = {
    **dict.fromkeys(("all_reduce", "all_reduce_"), (ALL_REDUCE, 2)),
    **dict.fromkeys(("all_reduce_coalesced", "all_reduce_coalesced_"), (ALL_REDUCE, 2)),
    **dict.fromkeys(("broadcast", "broadcast_"), (BROADCAST, 2)),
    **{f"reduce_scatter_tensor{end}": (REDUCE_SCATTER, 3) for end in ("", "_coalesced", "_out")},
    **{f"all_gather_into_tensor{end}": (ALL_GATHER, 2) for end in ("", "_coalesced", "_out")},
}


class Receiver(Protocol):
    """The part of the Interception that the operators use."""

    has_lanes: bool

    @property
    def is_watching(self) -> bool: ...
    def lane_of(self, group: Any, collective: str, wholes: Any) -> Lane | None: ...
    def run(self, call: Call, lane: Lane | None, backend: Any) -> Any: ...
    def waiting(self) -> Any: ...


def _output(collective: str, source: Tensor, ranks: int) -> Tensor:
    rows = {ALL_GATHER: lambda n: n * ranks, REDUCE_SCATTER: lambda n: n // ranks}.get(collective)
    return source.new_empty((rows(len(source)), *source.shape[1:]) if rows else source.shape)


class Operators:
    def __init__(self, receiver: Receiver) -> None:
        self.receiver = receiver
        self.library: Any = None

    def register(self) -> None:
        if self.library is None:
            kernels = {name: functools.partial(self._collective, name) for name in OPERATORS}
            kernels["wait_tensor"] = self._wait
            self.library = private.precede_functional_collectives(kernels)

    def remove(self) -> None:
        if self.library is not None:
            private.remove_kernels(self.library)
            self.library = None

    def _wait(self, backend: Any, *_: Any) -> Any:
        with self.receiver.waiting():
            return backend()

    def _collective(self, name: str, backend: Any, *arguments: Any, out: Any = None) -> Any:
        (collective, place), inputs = OPERATORS[name], tensors_in(arguments[0])
        group = private.functional_group(arguments[place])
        is_sum = collective in (ALL_REDUCE, REDUCE_SCATTER)
        is_known = inputs and all(is_plain(each) and each.ndim for each in inputs)
        if not (self.receiver.is_watching and is_known and group is not None):
            return backend()
        outputs = inputs if name.endswith("_") else tensors_in(out)
        outputs = outputs or [_output(collective, each, group.size()) for each in inputs]
        call = Call(collective, group, *((inputs, outputs) if is_sum else (outputs, inputs)))
        call.averages = is_sum and isinstance(arguments[1], str) and arguments[1] == "avg"
        call.root = arguments[1] if collective == BROADCAST else 0
        is_ordinary = not is_sum or (
            isinstance(arguments[1], str) and arguments[1] in ("sum", "avg")
        )
        lane = None
        if self.receiver.has_lanes and is_ordinary:
            lane = self.receiver.lane_of(group, collective, call.wholes)
        result = self.receiver.run(call, lane, backend)
        if not isinstance(result, torch.distributed.Work):
            return result
        result.wait()
        return outputs if "coalesced" in name else outputs[0]
