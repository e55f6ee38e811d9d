"""Horovod's reductions, all-gathers and all-to-alls. Calls are matched by order, so `name` is
ignored.

A gradient is that of the sum of all ranks' losses. Horovod's are that divided by the number of
ranks for allgather and multiplied by it for reducescatter, so the two together have the same
gradient in both.
"""

from __future__ import annotations

import operator
import zlib
from collections.abc import Iterable, Sequence
from typing import Any

import torch

from .._base.collectives import (
    describe,
    differentiable,
    exchange_rows,
    gather_with_gradient,
    reduce_with_gradient,
)
from .._base.group import Group
from .._base.library import ArgumentError, LockstepError
from .._base.process_sets import ProcessSet, group_of
from .._base.reduction import Average, ReduceOp, Reduction, Sum, chosen_op, is_integer
from .._base.torch_private import uncompiled

Tensors = Iterable[torch.Tensor]


@uncompiled
def allreduce(
    tensor: torch.Tensor,
    average: bool | None = None,
    name: str | None = None,
    compression: Any = None,
    op: ReduceOp | None = None,
    prescale_factor: float = 1.0,
    postscale_factor: float = 1.0,
    process_set: ProcessSet | None = None,
) -> torch.Tensor:
    """Collective. Returns the element-wise average of `tensor` over all ranks, or the result of
    another `op`.

    The call is differentiable, and accepts sparse COO tensors. Without scale factors, an integer
    tensor gives a float64 average or an int64 sum. In all other cases, the result has the type of
    the input.
    """
    op = chosen_op(average, op)
    widens = op in (Average, Sum) and prescale_factor == postscale_factor == 1
    how = Reduction(op, prescale_factor, postscale_factor, widens_integers=widens)
    return reduce_with_gradient(tensor, how, group_of(process_set), compression)


def allreduce_(
    tensor: torch.Tensor,
    average: bool | None = None,
    name: str | None = None,
    op: ReduceOp | None = None,
    prescale_factor: float = 1.0,
    postscale_factor: float = 1.0,
    process_set: ProcessSet | None = None,
) -> torch.Tensor:
    """Collective. Stores the result of `allreduce()` in `tensor` and returns `tensor`. It is not
    differentiable.

    Raises `LockstepError` for the average of an integer tensor, unless a scale factor is given.
    """
    with torch.no_grad():
        result = allreduce(
            tensor, average, name, None, op, prescale_factor, postscale_factor, process_set
        )
        if is_integer(tensor) and not is_integer(result):
            raise LockstepError(
                "cannot average an integer tensor in place", "use allreduce(), or op=lockstep.Sum"
            )
        return tensor.copy_(result)


@uncompiled
def allgather(
    tensor: torch.Tensor, name: str | None = None, process_set: ProcessSet | None = None
) -> torch.Tensor:
    """Collective. Returns the tensors of all ranks, concatenated along the first dimension in rank
    order.

    The tensors may differ in their first dimension, and a scalar counts as one row. The call is
    differentiable.
    """
    return gather_with_gradient(torch.atleast_1d(tensor), group_of(process_set))


@uncompiled
def reducescatter(
    tensor: torch.Tensor,
    name: str | None = None,
    compression: Any = None,
    op: ReduceOp = Average,
    process_set: ProcessSet | None = None,
    prescale_factor: float = 1.0,
    postscale_factor: float = 1.0,
) -> torch.Tensor:
    """Collective. Reduces `tensor` over all ranks, splits the result by rows, and returns this
    rank's part.

    If the rows do not divide evenly, the first ranks get one more. The call is differentiable.
    Raises `ValueError` for a scalar.
    """
    reduction = Reduction(op, prescale_factor, postscale_factor)
    return reduce_with_gradient(tensor, reduction, group_of(process_set), compression, scatter=True)


def row_counts(
    tensor: torch.Tensor, splits: torch.Tensor | Sequence[int] | None, ranks: int
) -> list[int]:
    """Returns how many rows an all-to-all sends to each rank, and raises if `splits` is invalid."""
    what = f"alltoall of {describe(tensor)} on {ranks} ranks"
    if tensor.ndim == 0 or (splits is None and len(tensor) % ranks):
        raise ArgumentError(
            f"{what}: the rows cannot be split evenly",
            "pass splits, the number of rows for each rank",
        )
    if splits is None:
        return [len(tensor) // ranks] * ranks
    try:
        counts = list(
            map(operator.index, splits.tolist() if isinstance(splits, torch.Tensor) else splits)
        )
    except TypeError:
        raise ArgumentError(f"{what}: splits must be a list or vector of integers") from None
    if len(counts) != ranks or min(counts) < 0 or sum(counts) > len(tensor):
        hint = f"pass {ranks} numbers of rows whose sum is at most {len(tensor)}"
        raise ArgumentError(f"{what}: the splits {counts} do not fit", hint)
    return counts


def _exchange(
    tensor: torch.Tensor, sent: list[int], received: list[int], group: Group
) -> torch.Tensor:
    """Runs a differentiable all-to-all with so many rows to and from each rank."""
    return differentiable(
        tensor,
        lambda x: exchange_rows(x, sent, received, group, "alltoall").to(x.device),
        lambda x: _exchange(x, received, sent, group),
    )


@uncompiled
def alltoall(
    tensor: torch.Tensor,
    splits: torch.Tensor | Sequence[int] | None = None,
    name: str | None = None,
    process_set: ProcessSet | None = None,
) -> Any:
    """Collective. Sends `splits[r]` consecutive rows of `tensor` to each rank r, and concatenates
    the rows that arrive.

    Without `splits`, every rank gets the same number of rows, and the call returns the received
    tensor. With `splits`, it returns a pair: that tensor, and a tensor with the number of rows from
    each rank. The call is differentiable.

    Raises `ValueError` if the rows do not divide evenly, or if `splits` does not fit the ranks and
    the rows.
    """
    group = group_of(process_set)
    sent = row_counts(tensor, splits, group.visible_place().size)
    ones = [1] * len(sent)
    tag = f"alltoall of {tensor.dtype} rows of shape {list(tensor.shape[1:])}"
    received = exchange_rows(torch.tensor(sent, device="cpu"), ones, ones, group, tag)
    output = _exchange(tensor[: sum(sent)], sent, received.tolist(), group)
    if splits is None:
        return output
    return output, received.to(splits) if isinstance(splits, torch.Tensor) else received.int()


def _matched(
    tensors: Tensors, call: str, process_set: ProcessSet | None, first_dimension: int = 0
) -> list[torch.Tensor]:
    """Collective. Compares the whole list between the ranks, before it is concatenated or any part
    is sent."""
    listed = list(tensors)
    for each in listed:
        describe(each)
    shapes = zlib.crc32(
        repr([(each.dtype, each.shape[first_dimension:]) for each in listed]).encode()
    )
    group_of(process_set).call(
        "barrier", f"{call} of {len(listed)} tensors with types and shapes {shapes:x}".encode()
    )
    return listed


@uncompiled
def grouped_allreduce(
    tensors: Tensors,
    average: bool | None = None,
    name: str | None = None,
    compression: Any = None,
    op: ReduceOp | None = None,
    prescale_factor: float = 1.0,
    postscale_factor: float = 1.0,
    process_set: ProcessSet | None = None,
) -> list[torch.Tensor]:
    """Collective. All-reduces each of `tensors` and returns a list of the results. The call is
    differentiable.

    Dense tensors of the same type and device share one all-reduce. Unlike in `allreduce()`, integer
    tensors keep their type.
    """
    reduction = Reduction(chosen_op(average, op), prescale_factor, postscale_factor)
    group = group_of(process_set)
    results = _matched(tensors, "grouped_allreduce", process_set)
    fused: dict[object, list[int]] = {}
    for index, each in enumerate(results):
        if each.is_sparse:
            results[index] = reduce_with_gradient(each, reduction, group, compression)
        else:
            fused.setdefault((each.dtype, each.device), []).append(index)
    for indices in fused.values():
        flat = torch.cat([results[index].reshape(-1) for index in indices])
        total = reduce_with_gradient(flat, reduction, group, compression)
        for index, part in zip(indices, total.split([results[index].numel() for index in indices])):
            # The result is a copy, because autograd forbids writes to the views of split().
            results[index] = part.view(results[index].shape).clone()
    return results


def grouped_allreduce_(
    tensors: Tensors,
    average: bool | None = None,
    name: str | None = None,
    op: ReduceOp | None = None,
    prescale_factor: float = 1.0,
    postscale_factor: float = 1.0,
    process_set: ProcessSet | None = None,
) -> list[torch.Tensor]:
    """Collective. Stores the results of `grouped_allreduce()` in `tensors` and returns them as a
    list.

    It is not differentiable.
    """
    listed = list(tensors)
    with torch.no_grad():
        results = grouped_allreduce(
            listed, average, name, None, op, prescale_factor, postscale_factor, process_set
        )
        return [each.copy_(result) for each, result in zip(listed, results)]


@uncompiled
def grouped_allgather(
    tensors: Tensors, name: str | None = None, process_set: ProcessSet | None = None
) -> list[torch.Tensor]:
    """Collective. Applies `allgather()` to each of `tensors` and returns a list of the results."""
    listed = _matched(tensors, "grouped_allgather", process_set, first_dimension=1)
    return [allgather(each, name, process_set) for each in listed]


@uncompiled
def grouped_reducescatter(
    tensors: Tensors,
    name: str | None = None,
    compression: Any = None,
    op: ReduceOp = Average,
    process_set: ProcessSet | None = None,
    prescale_factor: float = 1.0,
    postscale_factor: float = 1.0,
) -> list[torch.Tensor]:
    """Collective. Applies `reducescatter()` to each of `tensors` and returns a list of the
    results."""
    listed = _matched(tensors, "grouped_reducescatter", process_set)
    return [
        reducescatter(each, name, compression, op, process_set, prescale_factor, postscale_factor)
        for each in listed
    ]
