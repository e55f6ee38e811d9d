"""One call of a collective, in a form that does not depend on the operator that was called."""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Any, Union

import torch
import torch.distributed as dist
from torch import Tensor

from ..._base.torch_private import backend_of
from ..._base.torch_private_dispatch import Operator, without_subclass
from .ledger import Entry
from .totals import Totals

ALL_REDUCE, REDUCE_SCATTER = "all-reduce", "reduce-scatter"
ALL_GATHER, BROADCAST = "all-gather", "broadcast"
ALL_TO_ALL, TO_ROOT, SCATTER = "all-to-all", "reduce or gather", "scatter"
SEND, RECEIVE, BARRIER = "send", "receive", "barrier"
SUMS = ALL_REDUCE, REDUCE_SCATTER
MESSAGES = SEND, RECEIVE  # these have no place in the order of a group's collectives
# For the beginning of an operator's name: its collective, and the positions of the wholes and of
# the parts. The first match counts. An operator without a match is named and counted as it is.
COLLECTIVES = {
    "allreduce": (ALL_REDUCE, 0, 0),
    "reduce_scatter": (REDUCE_SCATTER, 1, 0),
    "allgather": (ALL_GATHER, 0, 1),
    "alltoall": (ALL_TO_ALL, 1, 0),
    "broadcast": (BROADCAST, 0, 0),
    "reduce": (TO_ROOT, 0, 0),
    "gather": (TO_ROOT, 1, 1),
    "scatter": (SCATTER, 1, 0),
    "send": (SEND, 0, 0),
    "recv": (RECEIVE, 0, 0),
    "barrier": (BARRIER, 0, 0),
    "monitored_barrier": (BARRIER, 0, 0),
}
SUM, AVG = int(dist.ReduceOp.SUM), int(dist.ReduceOp.AVG)  # type: ignore[call-overload]
Whole = Union[Tensor, Sequence[Tensor]]  # a tensor, or a list with its part of each rank


def tensors_in(argument: Any) -> list[Tensor]:
    """Returns the tensors in nested lists."""
    if not isinstance(argument, (list, tuple)):
        return [argument] if isinstance(argument, Tensor) else []
    tensors = []
    for member in argument:
        tensors += [member] if type(member) is Tensor else tensors_in(member)
    return tensors


def _without_subclasses(argument: Any) -> Any:
    if isinstance(argument, list):
        return list(map(_without_subclasses, argument))
    return without_subclass(argument)


def is_plain(tensor: Tensor) -> bool:
    """Returns whether a tensor has ordinary memory, unlike a sparse one or a DTensor."""
    is_dense = tensor.layout == torch.strided and not (tensor.is_quantized or tensor.is_nested)
    return is_dense and not tensor.is_meta and type(tensor) in (Tensor, torch.nn.Parameter)


def scatters_by_all_reduce(group: Any, device: torch.device) -> bool:
    """Returns whether a reduce-scatter sends as much as an all-reduce, as Gloo's does, not half."""
    return backend_of(device, group) == "gloo"


class Signature:
    """What the arguments of one of the dispatcher's operators mean."""

    def __init__(self, operator: Operator) -> None:
        self.operator, self.name = operator, operator.name.strip("_")
        matches = (each for start, each in COLLECTIVES.items() if self.name.startswith(start))
        self.collective, self.whole, self.part = next(matches, (self.name, 0, 0))
        self.positions = {name: index for index, name in enumerate(operator.arguments)}
        self.group = self.positions["process_group"]


class Call:
    """A sum reads `wholes` and writes `parts`, and a gather or a broadcast does the opposite. In
    an all-reduce and a broadcast, each part is its whole. Most calls need few of the attributes, so
    each is computed at its first use."""

    entry: Entry | None = None  # that of the ledger, if the call is counted
    totals: Totals | None = None  # if they count it

    def __init__(
        self, signature: Signature, arguments: tuple[Any, ...], backend: Callable[[], Any]
    ) -> None:
        """`backend` executes the call as PyTorch would, and returns the operator's result."""
        self.signature, self.arguments, self.backend = signature, arguments, backend
        self.collective = signature.collective

    def _argument(self, name: str, default: Any) -> Any:
        """Returns an argument. The dispatcher omits the last ones if they have their defaults."""
        position = self.signature.positions.get(name, len(self.arguments))
        return self.arguments[position] if position < len(self.arguments) else default

    @functools.cached_property
    def group(self) -> Any:
        return dist.ProcessGroup.unbox(self.arguments[self.signature.group])

    @functools.cached_property
    def wholes(self) -> Sequence[Whole]:
        wholes = _without_subclasses(self.arguments[self.signature.whole])
        return wholes if isinstance(wholes, list) else [wholes]

    @functools.cached_property
    def parts(self) -> Sequence[Tensor]:
        return tensors_in(_without_subclasses(self.arguments[self.signature.part]))

    @functools.cached_property
    def tensors(self) -> list[Tensor]:
        return tensors_in(self.wholes)

    @property
    def dense_bytes(self) -> int:
        """Returns the size of the wholes, or 0 unless all are dense. Each call needs it, so it
        avoids the other attributes."""
        size = 0
        for each in tensors_in(self.arguments[self.signature.whole]):
            plain = without_subclass(each)
            if plain.layout != torch.strided:
                return 0
            size += plain.nbytes
        return size

    @property
    def outputs(self) -> list[Tensor]:
        """Returns the script's own tensors that get the result."""
        return tensors_in(self.arguments[0])

    @property
    def device(self) -> torch.device:
        return (self.tensors or self.parts)[0].device

    @functools.cached_property
    def reduction(self) -> int | None:
        """Returns a value of ReduceOp, or None if the call has none, or PyTorch does not tell."""
        read = getattr(self._argument("reduce_op", None), "op", None)
        return None if read is None else int(read())

    @property
    def root(self) -> int:
        return int(self._argument("root_rank", 0))

    @property
    def is_async(self) -> bool:
        """Returns whether the caller continues before it waits for the call's Work."""
        return bool(self._argument("async_op", self.signature.operator.results > 0))

    @property
    def timeout_s(self) -> float:
        """Returns the call's own timeout, or 0 if only that of its group applies."""
        return float(max(self._argument("timeout", 0), 0) / 1000)

    @property
    def exact_bytes(self) -> float:
        """Returns what this rank sends if the backend executes the call, by the usual algorithm."""
        size = sum(each.nbytes for each in self.tensors if each.layout == torch.strided)
        ranks, is_root = int(self.group.size()), self.root == self.group.rank()
        if self.collective in (RECEIVE, BARRIER) or (self.collective == TO_ROOT and is_root):
            return 0
        if self.collective in (SEND, TO_ROOT):
            return size
        if self.collective == BROADCAST:  # all ranks but one pass it on
            return size if is_root else size * (ranks - 2) / (ranks - 1)
        is_doubled = self.collective == ALL_REDUCE or (
            self.collective == REDUCE_SCATTER and scatters_by_all_reduce(self.group, self.device)
        )
        return size * (1 - 1 / ranks) * (2 if is_doubled else 1)

    @property
    def is_regular(self) -> bool:
        """Returns whether the tensors are dense and match in type and size. The members of a valid
        call agree on that, because the backend rejects such a mismatch before it sends."""
        if self.signature.name == "allgather_coalesced":  # its lists are by rank, not by input
            return False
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

    def count_sent(self, size: float) -> None:
        """Adds bytes to those that have been counted for this call."""
        if self.totals is not None:
            self.totals.add(sent=size)
        if self.entry is not None:
            self.entry.counted += size

    def result_with(self, work: Any) -> Any:
        """Returns what the operator returns if `work` is its boxed Work."""
        return (self.arguments[0], work) if self.signature.operator.results == 2 else work

    @staticmethod
    def work_in(result: Any) -> Any:
        """Returns the Work in the result of an operator, or None."""
        boxed = result[-1] if isinstance(result, tuple) else result
        return None if boxed is None else dist.Work.unbox(boxed)
