"""Collectives on PyTorch tensors, with Horovod's signatures. Calls are matched by order, so `name` is ignored."""

from __future__ import annotations

import contextlib
import enum
import io
from collections.abc import Callable, Iterable, Iterator, Mapping
from ctypes import byref, c_void_p
from typing import Any, TypeVar

import torch

from ._abi import CPU, DTYPES
from ._job import HOST, Buffer, Group, allgather_object, broadcast_object, gather_integers, job, rank, size
from ._library import LockstepError

DTYPE_CODES = {dtype: code for code, dtype in DTYPES.items()}
F = TypeVar("F", bound=Callable[..., Any])


def uncompiled(function: F) -> F:
    """Like torch.compiler.disable(), but it imports Dynamo only at the first call."""
    disable: Callable[[F], F] = vars(torch)["_disable_dynamo"]
    return disable(function)


class ReduceOp(enum.Enum):
    Average = enum.auto()
    Sum = enum.auto()


Average, Sum = ReduceOp.Average, ReduceOp.Sum


def divisor(op: ReduceOp) -> int:
    if not isinstance(op, ReduceOp):
        raise LockstepError(f"op={op!r} is not supported", "use lockstep.Average or lockstep.Sum")
    return size() if op is Average else 1


class Channel:
    """Where the library takes the tensors of a device: on that GPU if it was built with CUDA, else on the host."""

    def __init__(self, device: torch.device, group: Group | None = None) -> None:
        self.group, handle = group or job(), c_void_p()
        if device.type == "cuda":
            with torch.cuda.device(device):
                self.group.call("comm_stream", device.index, byref(handle))
        self.stream = torch.cuda.ExternalStream(handle.value, device) if handle else None
        self.device = device if handle or self.group.alone else CPU
        self.gpu: int = device.index if handle else HOST

    @contextlib.contextmanager
    def ordered(self) -> Iterator[None]:
        """Library calls in this block behave as if they were enqueued on the current CUDA stream."""
        if self.stream is None:
            yield
            return
        with torch.cuda.device(self.device):
            self.stream.wait_stream(torch.cuda.current_stream())
            yield
            torch.cuda.current_stream().wait_stream(self.stream)

    def copy(self, tensor: torch.Tensor, dtype: torch.dtype | None = None) -> torch.Tensor:
        if tensor.layout != torch.strided or tensor.is_quantized:
            raise LockstepError("this collective needs a dense tensor", "use broadcast_object() or allgather_object()")
        return torch.empty(tensor.shape, dtype=dtype or tensor.dtype, device=self.device).copy_(tensor.detach())

    def call(self, function: str, data: torch.Tensor, *arguments: object, tag: str) -> None:
        buffer = Buffer(data.data_ptr(), data.numel(), DTYPE_CODES[data.dtype], self.gpu)
        with self.ordered():
            self.group.call(function, byref(buffer), *arguments, tag.encode())


class _Differentiable(torch.autograd.Function):
    @staticmethod
    def forward(context: Any, tensor: torch.Tensor, function: Callable[..., Any], adjoint: Callable[..., Any]) -> Any:
        context.adjoint = adjoint
        return function(tensor)

    @staticmethod
    def backward(context: Any, gradient: torch.Tensor) -> Any:
        return context.adjoint(gradient), None, None


_differentiable: Callable[..., torch.Tensor] = _Differentiable.apply


def _describe(tensor: torch.Tensor) -> str:
    if not isinstance(tensor, torch.Tensor):
        raise LockstepError(f"expected a tensor, but got {type(tensor).__name__}", "convert it with torch.as_tensor()")
    return f"{tensor.dtype} {list(tensor.shape)}"


def _as_bytes(tensor: torch.Tensor) -> torch.Tensor:
    return tensor.as_strided((tensor.numel(),), (1,)).view(torch.uint8)


def _is_integer(tensor: torch.Tensor) -> bool:
    return not (tensor.is_floating_point() or tensor.is_complex())


def reduce_sparse(tensor: torch.Tensor | None, op: ReduceOp) -> torch.Tensor:
    """All-reduces COO tensors on the host. Some ranks may have none."""
    mine = None if tensor is None else tensor.detach().coalesce().cpu()
    first, *rest = (each for each in allgather_object(mine) if each is not None)
    total = sum(rest, first).coalesce()
    return total if op is Sum else total / divisor(op)


def _reduce(tensor: torch.Tensor, op: ReduceOp) -> torch.Tensor:
    ranks, tag = divisor(op), f"{op} of {_describe(tensor)}"
    if tensor.is_sparse:
        job().call("barrier", tag.encode())
        return reduce_sparse(tensor, op).to(tensor.device)
    channel, integer = Channel(tensor.device), _is_integer(tensor)
    total = channel.copy(tensor, torch.promote_types(tensor.dtype, torch.int64 if integer else torch.float32))
    channel.call("allreduce", torch.view_as_real(total) if total.is_complex() else total, tag=tag)
    if integer:
        return (total if op is Sum else total.double() / ranks).to(tensor.device)
    return total.div_(ranks).to(tensor)


@uncompiled
def allreduce(
    tensor: torch.Tensor, average: bool | None = None, name: str | None = None, *, op: ReduceOp | None = None
) -> torch.Tensor:
    """Returns the average, or with op=Sum the sum, over all ranks. Integers give float64 and int64. Differentiable."""
    if average is not None and (op is not None or not isinstance(average, int)):
        raise LockstepError("average must be a bool, and cannot be combined with op", "pass only op=...")
    chosen = op if op is not None else Average if average is None or average else Sum
    return _differentiable(tensor, lambda x: _reduce(x, chosen), lambda x: allreduce(x, op=chosen))


def allreduce_(
    tensor: torch.Tensor, average: bool | None = None, name: str | None = None, *, op: ReduceOp | None = None
) -> torch.Tensor:
    """The in-place version of allreduce(). Not differentiable."""
    with torch.no_grad():
        result = allreduce(tensor, average, op=op)
        if _is_integer(tensor) and not _is_integer(result):
            raise LockstepError("cannot average an integer tensor in place", "use allreduce(), or op=lockstep.Sum")
        return tensor.copy_(result)


def gather_blocks(mine: torch.Tensor, rows: int, tag: str) -> torch.Tensor:
    """Stacks the tensors of all ranks, each padded to so many rows. The result may be on the host."""
    channel = Channel(mine.device)
    blocks = torch.empty((size(), rows, *mine.shape[1:]), dtype=mine.dtype, device=channel.device)
    blocks[rank(), : len(mine)] = mine
    channel.call("allgather", _as_bytes(blocks[rank()]), c_void_p(blocks.data_ptr()), tag=tag)
    return blocks


@uncompiled
def allgather(tensor: torch.Tensor, name: str | None = None) -> torch.Tensor:
    """Concatenates the tensors of all ranks along the first dimension, in which they may differ. Differentiable."""
    tensor = torch.atleast_1d(tensor)
    tag = f"allgather of {tensor.dtype} rows of shape {list(tensor.shape[1:])}"
    rows = gather_integers(len(tensor), tag)

    def gather(mine: torch.Tensor) -> torch.Tensor:
        blocks = gather_blocks(mine, max(rows), tag)
        return torch.cat([block[:count] for block, count in zip(blocks, rows)]).to(mine.device)

    return _differentiable(tensor, gather, lambda x: allreduce(x, op=Sum).split(rows)[rank()])


def _as_initialised(tensor: torch.Tensor, root_rank: int) -> torch.Tensor:
    """An explicit broadcast supersedes that of DistributedOptimizer, so the root sends the weights that it had."""
    for each in job().overwritten:
        if each.is_stored_in(tensor):
            job().overwritten.remove(each)
            return each.own_value(tensor) if rank() == root_rank else tensor
    return tensor


def _broadcast(tensor: torch.Tensor, root_rank: int, label: str = "") -> torch.Tensor:
    tag = label + _describe(tensor)
    if tensor.is_sparse:
        return broadcast_object(tensor.detach().cpu(), root_rank).to(tensor.device, copy=True)
    channel = Channel(tensor.device)
    data = channel.copy(_as_initialised(tensor, root_rank))
    channel.call("broadcast", _as_bytes(data), root_rank, tag=tag)
    return data.to(tensor.device)


@uncompiled
def broadcast(tensor: torch.Tensor, root_rank: int = 0, name: str | None = None) -> torch.Tensor:
    """Returns a copy of the root's tensor. Differentiable."""
    return _differentiable(
        tensor, lambda x: _broadcast(x, root_rank), lambda x: allreduce(x, op=Sum) * (rank() == root_rank)
    )


def broadcast_(tensor: torch.Tensor, root_rank: int = 0, name: str | None = None) -> torch.Tensor:
    """The in-place version of broadcast(). Not differentiable."""
    with torch.no_grad():
        return tensor.copy_(_broadcast(tensor, root_rank))


def broadcast_parameters(params: Mapping[str, Any] | Iterable[Any], root_rank: int = 0) -> None:
    """Overwrites the tensors of a state_dict(), named_parameters() or parameters() with those of the root."""
    items: list[Any] = sorted(params.items()) if isinstance(params, Mapping) else list(params)
    job().call("barrier", f"broadcast_parameters with {len(items)} entries".encode())
    for index, item in enumerate(items):
        name, tensor = item if isinstance(item, tuple) else (index, item)
        if not isinstance(tensor, torch.Tensor) or tensor.layout != torch.strided:
            hint = "use model.load_state_dict(lockstep.broadcast_object(model.state_dict()))"
            raise LockstepError(f"'{name}' is not a dense tensor, so it cannot be overwritten in place", hint)
        # An expanded buffer can only be written through one of its repetitions.
        once = tuple(slice(None if stride else 1) for stride in tensor.stride())
        tensor.detach()[once] = _broadcast(tensor, root_rank, f"'{name}' ")[once]


def broadcast_optimizer_state(optimizer: torch.optim.Optimizer, root_rank: int = 0) -> None:
    """Loads the root's state_dict(), including its hyperparameters, on all other ranks."""
    file = io.BytesIO()
    if rank() == root_rank:
        torch.save(optimizer.state_dict(), file)
    saved = broadcast_object(file.getvalue(), root_rank)
    if rank() != root_rank:
        optimizer.load_state_dict(torch.load(io.BytesIO(saved), map_location="cpu", weights_only=False))
