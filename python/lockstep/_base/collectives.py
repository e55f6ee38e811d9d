"""Differentiable collectives on PyTorch tensors. A gradient is that of the sum of all ranks'
losses."""

from __future__ import annotations

import contextlib
import dataclasses
import math
from collections.abc import Callable, Iterator, Sequence
from ctypes import byref, c_int64, c_void_p
from typing import Any

import torch

from .abi import CPU, DTYPE_CODES
from .compression import compressor
from .group import HOST, Buffer, Group
from .job import job
from .library import ArgumentError, LockstepError
from .reduction import FOLDS, Average, ReduceOp, Reduction, Sum
from .torch_private import uncompiled


class Channel:
    """Where the library takes the tensors of a device: on that GPU if it was built with CUDA, else
    on the host."""

    def __init__(self, device: torch.device, group: Group | None = None) -> None:
        self.group = group or job()
        handle = c_void_p()
        if device.type == "cuda":
            with torch.cuda.device(device):
                self.group.call("comm_stream", device.index, byref(handle))
        self.stream = torch.cuda.ExternalStream(handle.value, device) if handle else None
        self.device = device if handle or self.group.alone else CPU
        self.gpu: int = device.index if handle else HOST

    @contextlib.contextmanager
    def ordered(self) -> Iterator[None]:
        """Library calls in this block behave as if they were enqueued on the current CUDA
        stream."""
        if self.stream is None:
            yield
            return
        with torch.cuda.device(self.device):
            self.stream.wait_stream(torch.cuda.current_stream())
            yield
            torch.cuda.current_stream().wait_stream(self.stream)

    def copy(self, tensor: torch.Tensor, dtype: torch.dtype | None = None) -> torch.Tensor:
        if tensor.layout != torch.strided or tensor.is_quantized:
            raise LockstepError(
                "this collective needs a dense tensor",
                "use broadcast_object() or allgather_object()",
            )
        return torch.empty(tensor.shape, dtype=dtype or tensor.dtype, device=self.device).copy_(
            tensor.detach()
        )

    def buffer(self, data: torch.Tensor) -> object:
        return byref(Buffer(data.data_ptr(), data.numel(), DTYPE_CODES[data.dtype], self.gpu))

    def call(self, function: str, data: torch.Tensor, *arguments: object, tag: str) -> None:
        with self.ordered():
            self.group.call(function, self.buffer(data), *arguments, tag.encode())


class _Differentiable(torch.autograd.Function):
    """Applies `function` in the forward pass and `adjoint` in the backward pass."""

    @staticmethod
    def forward(
        context: Any,
        tensor: torch.Tensor,
        function: Callable[..., Any],
        adjoint: Callable[..., Any],
    ) -> Any:
        context.adjoint = adjoint
        return function(tensor)

    @staticmethod
    def backward(context: Any, gradient: torch.Tensor) -> Any:
        return context.adjoint(gradient), None, None


differentiable: Callable[..., torch.Tensor] = _Differentiable.apply


def describe(tensor: torch.Tensor) -> str:
    if not isinstance(tensor, torch.Tensor):
        raise LockstepError(
            f"expected a tensor, but got {type(tensor).__name__}",
            "convert it with torch.as_tensor()",
        )
    return f"{tensor.dtype} {list(tensor.shape)}"


def _as_bytes(tensor: torch.Tensor) -> torch.Tensor:
    return tensor.as_strided((tensor.numel(),), (1,)).view(torch.uint8)


def _part_sizes(rows: Sequence[int], data: torch.Tensor, unit: int) -> object:
    """Converts numbers of rows to element counts for the library. An element of `data` is `unit`
    elements of the buffer."""
    row = math.prod(data.shape[1:]) * unit
    return (c_int64 * len(rows))(*(count * row for count in rows))


def _even_rows(count: int, ranks: int) -> list[int]:
    return [len(range(index, count, ranks)) for index in range(ranks)]


def gather_blocks(mine: torch.Tensor, rows: int, group: Group, tag: str) -> torch.Tensor:
    """Stacks the tensors of all ranks, each padded to so many rows. The result may be on the
    host."""
    channel = Channel(mine.device, group)
    place = group.visible_place()
    blocks = torch.empty(
        (place.size, rows, *mine.shape[1:]), dtype=mine.dtype, device=channel.device
    )
    blocks[place.rank, : len(mine)] = mine
    channel.call("allgather", _as_bytes(blocks[place.rank]), c_void_p(blocks.data_ptr()), tag=tag)
    return blocks


def _gather_rows(mine: torch.Tensor, rows: list[int], group: Group, tag: str) -> torch.Tensor:
    blocks = gather_blocks(mine, max(rows), group, tag)
    return torch.cat([block[:count] for block, count in zip(blocks, rows)]).to(mine.device)


def exchange_rows(
    mine: torch.Tensor, sent: list[int], received: list[int], group: Group, tag: str
) -> torch.Tensor:
    """Sends `sent[r]` rows to each rank r, and returns the rows that arrive, possibly on the
    host."""
    channel = Channel(mine.device, group)
    source = channel.copy(mine)
    target = source.new_empty((sum(received), *mine.shape[1:]))
    sends, receives = (_part_sizes(rows, mine, mine.itemsize) for rows in (sent, received))
    channel.call(
        "alltoall", _as_bytes(source), sends, channel.buffer(_as_bytes(target)), receives, tag=tag
    )
    return source if group.alone else target


def reduce_sparse(tensor: torch.Tensor | None, op: ReduceOp, group: Group) -> torch.Tensor:
    """All-reduces COO tensors on the host. Some ranks may have none."""
    mine = None if tensor is None else tensor.detach().coalesce().cpu()
    first, *rest = (each for each in group.allgather_object(mine) if each is not None)
    total = sum(rest, first).coalesce()
    return total if op is Sum else total / group.visible_place().size


def _fold_scatter(
    data: torch.Tensor, rows: list[int], op: ReduceOp, group: Group, tag: str
) -> torch.Tensor:
    """Reduce-scatters with Min, Max or Product, and sends as many bytes as for a sum."""
    mine = rows[group.visible_place().rank]
    parts = exchange_rows(data, rows, [mine] * len(rows), group, tag)
    return FOLDS[op](parts.view(len(rows), mine, *data.shape[1:]), 0)


def _reduce(tensor: torch.Tensor, how: Reduction, group: Group, scatter: bool) -> torch.Tensor:
    """All-reduces a tensor, or with `scatter` reduce-scatters it, without a gradient."""
    place = group.visible_place()
    tag = f"{'reducescatter with ' if scatter else ''}{how} of {describe(tensor)}"
    how.require_support(tensor)
    if tensor.is_sparse and not scatter:
        group.call("barrier", tag.encode())
        total = reduce_sparse(tensor, how.op, group).to(tensor.device)
        return total * (how.prescale * how.postscale) if how.scales else total
    channel = Channel(tensor.device, group)
    total = channel.copy(tensor, how.working_type(tensor))
    how.before(total)
    real = torch.view_as_real(total) if total.is_complex() else total
    if how.op in FOLDS and scatter:
        total = _fold_scatter(total, _even_rows(len(total), place.size), how.op, group, tag)
    elif how.op in FOLDS:
        rows = _even_rows(total.numel(), place.size)
        part = _fold_scatter(total.view(-1), rows, how.op, group, tag)
        total = _gather_rows(part, rows, group, tag).view(total.shape)
    elif scatter:
        rows = _even_rows(len(total), place.size)
        channel.call("reduce_scatter", real, _part_sizes(rows, real, 1), tag=tag)
        total = total.split(rows)[place.rank].clone()  # a view would keep all rows in memory
    else:
        channel.call("allreduce", real, tag=tag)
    return how.after(total, place.size, tensor.dtype).to(tensor.device)


def _fold_gradient(
    tensor: torch.Tensor, total: torch.Tensor, how: Reduction, group: Group
) -> torch.Tensor:
    """Differentiates Min, Max or Product on the inputs of all ranks. `total` is the sum of the
    output gradients."""
    inputs = (
        gather_blocks(tensor[None], 1, group, f"the gradient of {how}")[:, 0]
        .to(tensor.device)
        .requires_grad_()
    )
    with torch.enable_grad():
        output = FOLDS[how.op](inputs * how.prescale, 0) * how.postscale
    (gradients,) = torch.autograd.grad(output, inputs, total.to(output.dtype))
    return gradients[group.visible_place().rank]


def reduce_with_gradient(
    tensor: torch.Tensor,
    how: Reduction,
    group: Group,
    compression: Any = None,
    scatter: bool = False,
) -> torch.Tensor:
    """Returns the differentiable result of an all-reduce, or with `scatter` of a reduce-scatter."""
    describe(tensor)
    if scatter and tensor.ndim == 0:
        raise ArgumentError("reducescatter cannot split a scalar", "use allreduce()")
    codec = compressor(compression)
    sent, context = codec.compress(tensor)
    if sent is not tensor:
        how = dataclasses.replace(how, compressed=True)
    saved = sent.detach().clone() if how.op in FOLDS and sent.requires_grad else None
    ranks = group.visible_place().size
    count = len(sent) if scatter else 0

    def adjoint(gradient: torch.Tensor) -> torch.Tensor:
        if scatter:
            total = _gather(
                gradient, _even_rows(count, ranks), group, "the gradient of reducescatter"
            )
        else:
            total = reduce_with_gradient(gradient, how if saved is None else Reduction(Sum), group)
        if saved is not None:
            return _fold_gradient(saved, total, how, group)
        if not scatter:
            return total
        divisor = ranks if how.op is Average else 1
        return total * (how.prescale * how.postscale / divisor)

    reduced = differentiable(sent, lambda x: _reduce(x, how, group, scatter), adjoint)
    return codec.decompress(reduced, context)  # type: ignore[no-any-return]


@uncompiled
@torch.no_grad()
def sum_in_place(tensor: torch.Tensor) -> None:
    """Collective. Replaces the tensor with its sum over all ranks of the job."""
    tensor.copy_(reduce_with_gradient(tensor, Reduction(Sum, widens_integers=True), job()))


def _gather(tensor: torch.Tensor, rows: list[int], group: Group, tag: str) -> torch.Tensor:
    return differentiable(
        tensor,
        lambda x: _gather_rows(x, rows, group, tag),
        lambda x: reduce_with_gradient(x, Reduction(Sum), group).split(rows)[
            group.visible_place().rank
        ],
    )


@uncompiled
def gather_with_gradient(tensor: torch.Tensor, group: Group) -> torch.Tensor:
    """Concatenates the tensors of all ranks along the first dimension, in which they may differ."""
    tag = f"allgather of {tensor.dtype} rows of shape {list(tensor.shape[1:])}"
    return _gather(tensor, group.gather_integers(len(tensor), tag), group, tag)


def broadcast_from(tensor: torch.Tensor, root: int, group: Group, label: str = "") -> torch.Tensor:
    """Collective. Returns a copy of the tensor of `root`, which is a rank of the group."""
    if tensor.is_sparse:
        return group.broadcast_object(tensor.detach().cpu(), root).to(tensor.device, copy=True)
    channel = Channel(tensor.device, group)
    data = channel.copy(tensor)
    channel.call("broadcast", _as_bytes(data), root, tag=label + describe(tensor))
    return data.to(tensor.device)
