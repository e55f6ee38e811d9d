"""Passes PyTorch's functional collectives to the interception, through a kernel in Python that
precedes each operator's own. `backend` executes the latter, and a *lane* (lane.py) may instead."""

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
    "reduce_scatter_tensor": (REDUCE_SCATTER, 3),
    **{f"reduce_scatter_tensor_{end}": (REDUCE_SCATTER, 3) for end in ("coalesced", "out")},
    "all_gather_into_tensor": (ALL_GATHER, 2),
    **{f"all_gather_into_tensor_{end}": (ALL_GATHER, 2) for end in ("coalesced", "out")},
}


class Receiver(Protocol):
    """The part of the Interception that the operators use."""

    has_lanes: bool

    @property
    def is_watching(self) -> bool: ...
    def lane_of(self, group: Any, collective: str, wholes: Any) -> Lane | None: ...
    def run(self, call: Call, lane: Lane | None, backend: Any) -> Any: ...
    def waiting(self) -> Any: ...


def _output_views(collective: str, inputs: list[Tensor], ranks: int) -> list[Tensor]:
    """Returns stand-ins with the shapes of the collective's results. Each repeats one value of its
    input, so it takes no memory."""
    views = []
    for source in inputs:
        rows = {ALL_GATHER: len(source) * ranks, REDUCE_SCATTER: len(source) // ranks}
        shape = rows.get(collective, len(source)), *source.shape[1:]
        views.append(source.detach().as_strided(shape, [0] * source.ndim))
    return views


def _allocated(views: list[Tensor]) -> list[Tensor]:
    return [each.new_empty(each.shape) for each in views]


def _free_and_call(tensors: list[Tensor], backend: Any) -> Any:
    """Frees the outputs that a lane has not used, before the backend allocates its own."""
    for each in tensors:
        each.untyped_storage().resize_(0)
    return backend()


def _call_of(
    collective: str, group: Any, inputs: list[Tensor], outputs: list[Tensor], option: object
) -> tuple[Call, bool]:
    """Returns the call, and whether a lane can execute it. `option` is the operator's second
    argument: the reduction of a sum, or the root of a broadcast."""
    if collective in (ALL_REDUCE, REDUCE_SCATTER):
        call = Call(collective, group, inputs, outputs)
        reduction = option if isinstance(option, str) else ""
        call.averages = reduction == "avg"
        return call, reduction in ("sum", "avg")
    root = option if collective == BROADCAST and isinstance(option, int) else 0
    return Call(collective, group, outputs, inputs, root=root), True


class Operators:
    def __init__(self, receiver: Receiver) -> None:
        self.receiver = receiver
        self.library: Any = None

    def register(self) -> None:
        if self.library is None:
            kernels = {name: functools.partial(self._collective, name) for name in OPERATORS}
            self.library = private.precede_functional_collectives(
                {**kernels, "wait_tensor": self._wait}
            )

    def remove(self) -> None:
        if self.library is not None:
            private.remove_kernels(self.library)
            self.library = None

    def _wait(self, backend: Any, *_: Any) -> Any:
        with self.receiver.waiting():
            return backend()

    def _collective(self, name: str, backend: Any, *arguments: Any, out: Any = None) -> Any:
        """The kernel of the operator `name`. Returns the backend's result, or waits for the lane's
        Work and returns the outputs. A name that ends with "_" works in place."""
        (collective, place), inputs = OPERATORS[name], tensors_in(arguments[0])
        group = private.functional_group(arguments[place])
        is_known = inputs and all(is_plain(each) and each.ndim for each in inputs)
        if not (self.receiver.is_watching and is_known and group is not None):
            return backend()
        given = inputs if name.endswith("_") else tensors_in(out)
        outputs = given or _output_views(collective, inputs, group.size())
        call, is_ordinary = _call_of(collective, group, inputs, outputs, arguments[1])
        lane = None
        if self.receiver.has_lanes and is_ordinary:
            lane = self.receiver.lane_of(group, collective, call.wholes)
        if lane is not None and not given:
            outputs = _allocated(outputs)
            call, _ = _call_of(collective, group, inputs, outputs, arguments[1])
            backend = functools.partial(_free_and_call, outputs, backend)
        result = self.receiver.run(call, lane, backend)
        if not isinstance(result, torch.distributed.Work):
            return result
        result.wait()
        return outputs if "coalesced" in name else outputs[0]
