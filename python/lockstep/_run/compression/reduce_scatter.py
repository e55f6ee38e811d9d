"""Compresses a reduce-scatter, such as that of FSDP2, tensor by tensor.

FSDP passes a layer's gradients as one flat tensor with a row for each rank. A row has that rank's
shard of each gradient in turn, so a gradient is a range of columns.
"""

from __future__ import annotations

import collections
import functools
import math
from collections.abc import Mapping, Sequence
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ..._base import torch_private
from ..._base import torch_private_fsdp as private
from ..distributed.context import Context
from . import kernels
from .average import Average
from .codecs import Tensors, send_to_owners, share_size
from .encoding import BLOCK, Format, Padded, Squares, State
from .pieces import PIECE_VALUES, SMALL_PIECE_VALUES, pieces_of
from .ranks import Ranks

SOURCE = "FSDP2's reduce-scatter"


def reduce_scatter(
    operations: Format,
    state: State,
    ranks: Ranks,
    inputs: list[Tensor],
    outputs: list[Tensor],
    factor: float,
) -> None:
    """Collective. Writes `factor` times the sum of this rank's row of each input to its output."""
    # Pad each tensor to whole blocks, and the last one to a share that NCCL copies quickly.
    sizes = [math.ceil(len(each) / BLOCK) * BLOCK for each in outputs]
    size = share_size(sum(sizes))
    sizes[-1] += size - sum(sizes)
    zeros = inputs[0].new_zeros(ranks.size, size - sum(map(len, outputs)))
    columns: list[Tensor] = []
    for each, padded in zip(inputs, sizes):
        columns += each, zeros[:, : padded - each.shape[1]]
    # Encode all rows, and put them in the order of their owners.
    divisor = ranks.size if factor == 1 / ranks.size else 1
    rows = Padded([torch.cat(columns, 1)], [ranks.size * size])
    payload = operations.encode(rows, state, divisor)
    if len(ranks.stages) > 1:
        chunks = payload.chunk(ranks.size)
        payload = torch.cat([chunks[owner] for owner in ranks.owners])
    # Sum them at the owner.
    received = send_to_owners(operations, ranks, payload, [state])
    operations.decode(received, len(ranks.stages[-1].sources), Padded(outputs, sizes), state)
    if divisor == 1 and factor != 1:
        for each in outputs:
            each.mul_(factor)


def _reduce_piece(
    average: Average, compressor: str, inputs: list[Tensor], outputs: list[Tensor], factor: float
) -> None:
    """Collective. Reduce-scatters some columns with one compressor, or exactly."""
    plan, ranks = average.plan, average.ranks
    if compressor == "none":
        shards = outputs[0].new_empty(sum(map(len, outputs)))
        ranks.reduce_scatter(shards, torch.cat(inputs, 1).view(-1), dist.ReduceOp.SUM)
        Padded(outputs, list(map(len, outputs))).assign(shards.mul_(factor))
        return
    rotates = bool(plan.on_device[compressor].get("rotate"))
    operations, notes = kernels.format_for(compressor, rotates, inputs[0].device)
    for text in notes:
        average.context.note_once(text)
    is_normalised = compressor in plan.normalised
    state = Squares(None, int(compressor.removeprefix("int"))) if is_normalised else None
    reduce_scatter(operations, state, ranks, inputs, outputs, factor)


def reduce_columns(
    average: Average,
    inputs: Tensors,
    outputs: Tensors,
    factor: float,
    sizes: Mapping[str, int] | None = None,
) -> None:
    """Collective. Writes `factor` times this rank's row of each input's sum to its output. Inputs
    that the audit does not know stay exact. `sizes` has their numbers of values without padding."""
    audit = average.audit
    groups = collections.defaultdict(list)
    for name in inputs:
        groups[audit.compressors.get(name, "none")].append(name)
    audited = [name for name in inputs if name in audit.compressors]
    audit.before({name: inputs[name] for name in audited}, sizes)
    for compressor, members in groups.items():
        sent, results = ([tensors[name] for name in members] for tensors in (inputs, outputs))
        is_cramped = sent[0].is_cuda and not average.has_room
        values = SMALL_PIECE_VALUES if is_cramped else PIECE_VALUES
        for piece in pieces_of(list(map(len, results)), values // average.ranks.size):
            columns = [sent[each.tensor][:, each.values] for each in piece]
            shards = [results[each.tensor][each.values] for each in piece]
            _reduce_piece(average, compressor, columns, shards, factor)
    audit.after({name: outputs[name] for name in audited}, factor)


class ReduceScatter:
    """Takes the place of FSDP's reduce-scatter in one process group.

    It has no error feedback and no running RMS, which would be as large as the unsharded model.
    """

    def __init__(self, context: Context, group: Any, model: list[int]) -> None:
        self.context = context
        self.average = Average(context, group, self, scatters=True, model=model, source=SOURCE)
        self.parameters: dict[str, Any] = {}  # FSDP's records
        self.records: list[Any] = []  # those of the next call
        self.pending = False
        self.stream: Any = None  # FSDP's, on a GPU

    @functools.cached_property
    def names(self) -> dict[int, str]:
        return {id(record): name for name, record in self.parameters.items()}

    def expect(self, records: list[Any]) -> None:
        """Notes the parameters whose gradients the next call has. FSDP omits unused ones."""
        self.records = records

    @staticmethod
    def allocate(size: Sequence[int], *, dtype: torch.dtype, device: torch.device) -> Tensor:
        return torch.empty(size, dtype=dtype, device=device)

    def __call__(
        self,
        output_tensor: Tensor,
        input_tensor: Tensor,
        group: Any,
        op: Any,
        async_op: bool = False,
    ) -> None:
        average, records = self.average, self.records
        self.pending, self.records = True, []
        average.meter.add_exact(input_tensor.nbytes)
        average.add_transfer(input_tensor)
        with average.clock.blocking(input_tensor.device), self.context.groups.own_traffic():
            if average.plan.label and records:
                with torch_private.without_autocast():
                    self._reduce(records, output_tensor, input_tensor, op)
            else:
                average.ranks.reduce_scatter(output_tensor, input_tensor, op)

    def _reduce(self, records: list[Any], output: Tensor, whole: Tensor, op: Any) -> None:
        """Collective. Cuts FSDP's flat tensors by parameter, and reduce-scatters the columns."""
        ranks, audit = self.average.ranks, self.average.audit
        names = [self.names[id(each)] for each in records]
        sizes, shard_sizes = zip(*map(private.fsdp_sizes, records))
        inputs = dict(zip(names, whole.view(ranks.size, -1).split(shard_sizes, 1)))
        outputs = dict(zip(names, output.split(shard_sizes)))
        for name, record, size in zip(names, records, sizes):
            if name not in audit.compressors:
                audit.include(name, private.fsdp_parameter(record))
            if not size:
                del inputs[name], outputs[name]
        factor = 1 / ranks.size if op == dist.ReduceOp.AVG else 1.0
        if op not in (dist.ReduceOp.AVG, dist.ReduceOp.SUM):  # after set_gradient_divide_factor()
            _, factor = op.__getstate__()  # older releases have no `op.factor`
        reduce_columns(self.average, inputs, outputs, factor, dict(zip(names, sizes)))
        self.stream = torch.cuda.current_stream(whole.device) if whole.is_cuda else None

    def after_backward(self) -> None:
        # After set_is_last_backward(False), FSDP has not waited for the stream of the samples.
        if self.stream is not None and self.average.audit.sample is not None:
            torch.cuda.current_stream(self.stream.device).wait_stream(self.stream)
        if self.pending:
            self.pending = False
            records = self.parameters.items()
            parameters = {name: private.fsdp_parameter(each) for name, each in records}
            trained = {name: each for name, each in parameters.items() if each.requires_grad}
            self.average.end_step(trained, {})
