"""Horovod's asynchronous collectives. Each copies its input, and runs the blocking call later; see
_base/group.py.

As in Horovod, they return a handle for synchronize() and are not differentiable.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import torch

from .._base.collectives import describe, reduce_with_gradient
from .._base.group import Request, Requests
from .._base.library import ArgumentError
from .._base.process_sets import ProcessSet, group_of
from .._base.reduction import Average, ReduceOp, Reduction, chosen_op
from .._base.torch_private import uncompiled
from .broadcasts import as_initialised, broadcast
from .calls import (
    Tensors,
    allgather,
    alltoall,
    grouped_allgather,
    grouped_allreduce,
    grouped_reducescatter,
    row_counts,
)


@dataclass
class _Handle:
    """What the integer that an asynchronous call returns stands for."""

    requests: Requests
    request: Request
    stream: torch.cuda.Stream | None  # the stream that was current at the call
    polled: bool = False


_handles: dict[int, _Handle] = {}
_numbers = itertools.count(1)


@uncompiled
def _start(
    kind: str,
    name: str | None,
    process_set: ProcessSet | None,
    tensors: Tensors,
    work: Callable[..., Any],
) -> int:
    """Queues work(*copies) with copies of the tensors, and returns a new handle."""
    requests = group_of(process_set).requests
    copies = []
    for each in tensors:
        describe(each)
        copies.append(each.detach().clone())
    stream = next((torch.cuda.current_stream(each.device) for each in copies if each.is_cuda), None)
    inference = torch.is_inference_mode_enabled()

    def run() -> Any:
        on_stream = contextlib.nullcontext() if stream is None else torch.cuda.stream(stream)
        with on_stream, torch.inference_mode(inference), torch.no_grad():
            return work(*copies)

    number = next(_numbers)
    _handles[number] = _Handle(requests, requests.add(kind, name, run), stream)
    return number


@uncompiled
def poll(handle: int) -> bool:
    """Returns whether the operation has completed, so that `synchronize()` would return at once.

    The first call for a handle never blocks. Later calls make progress, so that a loop that waits
    for True ends: they block until the other ranks are in a collective too. Raises `ValueError` if
    the handle is unknown or has already been passed to `synchronize()`.
    """
    if (found := _handles.get(handle)) is None:
        raise ArgumentError(f"{handle!r} is not a handle, or has already been synchronized")
    if found.polled and found.request.work is not None:
        found.requests.start_round(blocked=False)
    found.polled = True
    return found.request.work is None


@uncompiled
def synchronize(handle: int) -> Any:
    """Blocks until an asynchronous collective has completed, and returns its result or raises its
    error.

    As in Horovod, a second call with the same handle returns None.
    """
    if not isinstance(handle, int):
        raise ArgumentError(
            f"{handle!r} is not a handle", "call the result of sparse_allreduce_async() itself"
        )
    if (found := _handles.pop(handle, None)) is None:
        return None
    found.requests.wait(found.request)
    if found.request.error is not None:
        raise found.request.error
    if found.stream is not None:
        torch.cuda.current_stream(found.stream.device).wait_stream(found.stream)
    return found.request.result


def allreduce_async(
    tensor: torch.Tensor,
    average: bool | None = None,
    name: str | None = None,
    op: ReduceOp | None = None,
    prescale_factor: float = 1.0,
    postscale_factor: float = 1.0,
    process_set: ProcessSet | None = None,
) -> int:
    """Collective. Queues `allreduce()` and returns a handle for `synchronize()`.

    Unlike in `allreduce()`, an integer tensor keeps its type.
    """
    reduction = Reduction(chosen_op(average, op), prescale_factor, postscale_factor)
    how = reduction, group_of(process_set)
    return _start("allreduce", name, process_set, [tensor], lambda x: reduce_with_gradient(x, *how))


def allreduce_async_(
    tensor: torch.Tensor,
    average: bool | None = None,
    name: str | None = None,
    op: ReduceOp | None = None,
    prescale_factor: float = 1.0,
    postscale_factor: float = 1.0,
    process_set: ProcessSet | None = None,
) -> int:
    """Collective. Queues `allreduce_()` and returns a handle for `synchronize()`.

    The result is in `tensor` once `synchronize()` has returned. An integer tensor keeps its type,
    also for an average.
    """
    reduction = Reduction(chosen_op(average, op), prescale_factor, postscale_factor)
    how = reduction, group_of(process_set)
    return _start(
        "allreduce",
        name,
        process_set,
        [tensor],
        lambda x: tensor.copy_(reduce_with_gradient(x, *how)),
    )


def sparse_allreduce_async(
    tensor: torch.Tensor,
    name: str | None = None,
    op: ReduceOp = Average,
    process_set: ProcessSet | None = None,
) -> Callable[[], torch.Tensor]:
    """Collective. Queues the all-reduce of a sparse tensor, and returns a function instead of a
    handle.

    Call that function without arguments to wait for the result.
    """
    return functools.partial(
        synchronize, allreduce_async(tensor, name=name, op=op, process_set=process_set)
    )


def grouped_allreduce_async(
    tensors: Tensors,
    average: bool | None = None,
    name: str | None = None,
    op: ReduceOp | None = None,
    prescale_factor: float = 1.0,
    postscale_factor: float = 1.0,
    process_set: ProcessSet | None = None,
) -> int:
    """Collective. Queues `grouped_allreduce()` and returns a handle for `synchronize()`."""
    how = average, name, None, op, prescale_factor, postscale_factor, process_set
    return _start(
        "grouped_allreduce", name, process_set, tensors, lambda *x: grouped_allreduce(x, *how)
    )


def grouped_allreduce_async_(
    tensors: Tensors,
    average: bool | None = None,
    name: str | None = None,
    op: ReduceOp | None = None,
    prescale_factor: float = 1.0,
    postscale_factor: float = 1.0,
    process_set: ProcessSet | None = None,
) -> int:
    """Collective. Queues `grouped_allreduce_()` and returns a handle for `synchronize()`.

    The results are in `tensors` once `synchronize()` has returned.
    """
    listed = list(tensors)
    how = average, name, None, op, prescale_factor, postscale_factor, process_set

    def work(*copies: torch.Tensor) -> list[torch.Tensor]:
        return [each.copy_(result) for each, result in zip(listed, grouped_allreduce(copies, *how))]

    return _start("grouped_allreduce", name, process_set, listed, work)


def allgather_async(
    tensor: torch.Tensor, name: str | None = None, process_set: ProcessSet | None = None
) -> int:
    """Collective. Queues `allgather()` and returns a handle for `synchronize()`."""
    return _start(
        "allgather", name, process_set, [tensor], lambda x: allgather(x, name, process_set)
    )


def grouped_allgather_async(
    tensors: Tensors, name: str | None = None, process_set: ProcessSet | None = None
) -> int:
    """Collective. Queues `grouped_allgather()` and returns a handle for `synchronize()`."""
    return _start(
        "grouped_allgather",
        name,
        process_set,
        tensors,
        lambda *x: grouped_allgather(x, name, process_set),
    )


def broadcast_async(
    tensor: torch.Tensor,
    root_rank: int = 0,
    name: str | None = None,
    process_set: ProcessSet | None = None,
) -> int:
    """Collective. Queues `broadcast()` and returns a handle for `synchronize()`."""
    source = as_initialised(tensor, root_rank)
    return _start(
        "broadcast",
        name,
        process_set,
        [source],
        lambda x: broadcast(x, root_rank, name, process_set),
    )


def broadcast_async_(
    tensor: torch.Tensor,
    root_rank: int = 0,
    name: str | None = None,
    process_set: ProcessSet | None = None,
) -> int:
    """Collective. Queues `broadcast_()` and returns a handle for `synchronize()`.

    The result is in `tensor` once `synchronize()` has returned.
    """
    source = as_initialised(tensor, root_rank)
    how = root_rank, name, process_set
    return _start(
        "broadcast", name, process_set, [source], lambda x: tensor.copy_(broadcast(x, *how))
    )


def alltoall_async(
    tensor: torch.Tensor,
    splits: torch.Tensor | Sequence[int] | None = None,
    name: str | None = None,
    process_set: ProcessSet | None = None,
) -> int:
    """Collective. Queues `alltoall()` and returns a handle for `synchronize()`.

    The result is always a pair of the received tensor and the number of rows from each rank, even
    without `splits`.
    """
    counts = row_counts(tensor, splits, group_of(process_set).visible_place().size)
    given = splits.clone() if isinstance(splits, torch.Tensor) else counts
    return _start(
        "alltoall", name, process_set, [tensor], lambda x: alltoall(x, given, name, process_set)
    )


def reducescatter_async(
    tensor: torch.Tensor,
    name: str | None = None,
    op: ReduceOp = Average,
    process_set: ProcessSet | None = None,
    prescale_factor: float = 1.0,
    postscale_factor: float = 1.0,
) -> int:
    """Collective. Queues `reducescatter()` and returns a handle for `synchronize()`."""
    how = Reduction(op, prescale_factor, postscale_factor), group_of(process_set)
    return _start(
        "reducescatter",
        name,
        process_set,
        [tensor],
        lambda x: reduce_with_gradient(x, *how, scatter=True),
    )


def grouped_reducescatter_async(
    tensors: Tensors,
    name: str | None = None,
    op: ReduceOp = Average,
    process_set: ProcessSet | None = None,
    prescale_factor: float = 1.0,
    postscale_factor: float = 1.0,
) -> int:
    """Collective. Queues `grouped_reducescatter()` and returns a handle for `synchronize()`."""
    how = name, None, op, process_set, prescale_factor, postscale_factor
    return _start(
        "grouped_reducescatter",
        name,
        process_set,
        tensors,
        lambda *x: grouped_reducescatter(x, *how),
    )
