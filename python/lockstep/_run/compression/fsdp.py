"""Compresses the gradients of FSDP2 models. Its hooks know them without an observation.

With replicas (HSDP), the compressor applies between them, and the reduce-scatter among the shards
stays exact. Without replicas, it applies to the reduce-scatter.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import torch
import torch.distributed as dist

from ..._base import torch_private
from ..._base import torch_private_fsdp as private
from ..._base.search import modules_in, parameters_in
from ..._base.step_clock import StepClock
from .. import patches
from ..distributed import sharding
from ..distributed.context import Context
from .average import COMPRESSIBLE, Average, in_buckets
from .reduce_scatter import ReduceScatter

FULLY_SHARD = f"{patches.FSDP}.fully_shard"
NEEDED = patches.FSDP_START, patches.FSDP_REDUCE, patches.STREAM_WAIT  # for compression
SOURCE = "HSDP's all-reduce"
_context: Context | None = None  # set if the job compresses; tests and benchmarks inspect it


class Replicas:
    """Takes the place of the process group of HSDP's all-reduce, and averages the shards of all
    layers after the backward pass instead.

    FSDP reduces each layer as one flat tensor. Afterwards the shards have their shapes again, which
    low-rank compressors need, and one connection serves all layers.
    """

    def __init__(self, context: Context, group: Any, model: list[int], data_ranks: int) -> None:
        self.average = Average(
            context, group, self, model=model, source=SOURCE, overlaps=False, data_ranks=data_ranks
        )
        self.pending = False
        self.stream: Any = None  # FSDP's, which stores the shards
        # These are FSDP's records of the parameters, because to_empty() and loading replace the
        # tensors.
        self.parameters: dict[str, Any] = {}

    def size(self) -> int:
        return len(self.average.members)

    def allreduce(self, tensors: list[torch.Tensor], options: Any) -> Any:
        """Defers the all-reduce of a layer. torch.distributed.all_reduce() calls this method."""
        self.pending = True
        self.average.add_transfer(*tensors)
        if self.average.plan.label:
            self.stream = (
                torch.cuda.current_stream(tensors[0].device) if tensors[0].is_cuda else None
            )
            if options.reduceOp != dist.ReduceOp.AVG:
                tensors[0].mul_(self.size())  # so that the later average is the sum
            return None
        for each in tensors:
            self.average.meter.count_all_reduce(each)
        # Without a compressor from `auto`, the transfer overlaps the pass, on FSDP's own stream.
        with (
            self.average.clock.blocking(tensors[0].device),
            self.average.context.groups.own_traffic(),
        ):
            work = self.average.ranks.group.allreduce(tensors, options)
            if work is not None:
                work.wait()
        return work

    @torch.no_grad()
    def after_backward(self) -> None:
        """Averages the gradient shards of all layers over the replicas."""
        if not self.pending:
            return
        self.pending = False
        parameters = {name: private.fsdp_parameter(each) for name, each in self.parameters.items()}
        gradients = {name: each.grad for name, each in parameters.items() if each.grad is not None}
        if self.average.plan.label:
            if self.stream is not None:  # FSDP has not waited after set_is_last_backward(False)
                torch.cuda.current_stream(self.stream.device).wait_stream(self.stream)
            self._send(gradients)
        trained = {name: each for name, each in parameters.items() if each.requires_grad}
        self.average.end_step(trained, gradients)

    def _send(self, gradients: dict[str, Any]) -> None:
        """Collective. Averages the local shards in place, with a new exchange if one is needed."""
        shards = {name: each.to_local() for name, each in gradients.items()}
        shards = {name: each for name, each in shards.items() if each.numel()}
        if not shards and self.average.exchange is None:
            return
        # A parameter may have been unfrozen since the exchange was planned.
        if self.average.exchange is None or shards.keys() - self.average.sizes.keys():
            self.average.create(in_buckets(shards))
        first = private.fsdp_parameter(next(iter(self.parameters.values())))
        with self.average.clock.waiting(first.device):
            self.average.send(shards, complete=True)


def _obstacle(context: Context, layer: Any, groups: list[private.FsdpGroup]) -> str:
    """Returns why the gradients of a layer cannot be compressed, or an empty string."""
    first, plan = groups[0], context.options.compression
    parameters = list(map(private.fsdp_parameter, first.records))
    if len(groups) > 1:
        return "whose parameters have several meshes"
    if first.has_own_collectives:
        return "with the script's own collectives"
    if any(each.dtype not in COMPRESSIBLE for each in parameters if each.requires_grad):
        return "without fp32, bf16 or fp16 gradients"
    if not hasattr(layer, "set_custom_reduce_scatter"):
        return f"in PyTorch {torch.__version__}; that needs 2.9 or later"
    if first.replicas and any(map(torch_private.gradient_hooks, parameters)):
        return "with an optimizer in the backward pass"
    if not (first.replicas or plan.suits_any_layout):
        return (
            "without replicas, whose reduce-scatter takes only auto, bf16, fp16, int8 or int4, "
            "without stochastic rounding; fsdp.within_nodes=true creates replicas"
        )
    return ""


def _layers_to_compress(
    context: Context, layers: list[Any]
) -> Iterator[tuple[Any, private.FsdpGroup]]:
    """Yields each layer that communicates and can be compressed, and warns about the others."""
    for layer in layers:
        groups = private.fsdp_parameter_groups(layer)
        ours = Replicas, ReduceScatter
        is_done = any(isinstance(each.replicas or each.collective, ours) for each in groups)
        if is_done or not any(each.replicas or each.shards for each in groups):
            continue
        if obstacle := _obstacle(context, layer, groups):
            context.warn_not_applied(f" to FSDP2 layers {obstacle}")
        else:
            yield layer, groups[0]


def _compress(context: Context, model: torch.nn.Module, passes: BackwardPass) -> None:
    """Collective. Attaches the compressor to the model's FSDP2 layers that do not have it yet."""
    layers: list[Any] = list(filter(private.is_fsdp_layer, modules_in(model).values()))
    names = {id(each): name for name, each in parameters_in(model).items()}
    stand_ins: dict[Any, Replicas | ReduceScatter] = {}  # by process group
    for layer, group in _layers_to_compress(context, layers):
        ranks = group.replicas or group.shards
        if ranks not in stand_ins:
            mesh = private.fsdp_parameter(group.records[0]).device_mesh.mesh.flatten().tolist()
            if group.replicas:
                data_ranks = ranks.size() * (group.shards.size() if group.shards else 1)
                stand_ins[ranks] = Replicas(context, ranks, mesh, data_ranks)
            else:
                stand_ins[ranks] = ReduceScatter(context, ranks, mesh)
        known = stand_ins[ranks].parameters
        for record in group.records:
            # FSDP names its records at the first pass, unless the model is unsharded then.
            own_name = private.fsdp_parameter_name(record)
            name = own_name or names.get(id(private.fsdp_parameter(record)), "")
            known[name if name and name not in known else f"{name}#{len(known)}"] = record
        if group.replicas:
            private.replace_fsdp_replicas(layer, stand_ins[ranks])
        else:
            layer.set_custom_reduce_scatter(stand_ins[ranks])
    for layer in layers:
        for callback in passes.end, *(each.after_backward for each in stand_ins.values()):
            private.after_fsdp_backward(layer, callback)


class BackwardPass:
    """Follows FSDP's backward pass for the *stand-ins*, which are Replicas and ReduceScatter."""

    def __init__(self) -> None:
        self.streams: dict[StepClock, Any] = {}  # the compute stream of each clock in this pass

    def before_reduce(
        self, records: list[Any], gradients: list[Any], *arguments: object, **named: object
    ) -> None:
        """Precedes FSDP's private foreach_reduce(), which reduces the gradients of one layer. A
        stand-in is among its arguments, at a position that PyTorch does not guarantee."""
        for each in *arguments, *named.values():
            if isinstance(each, ReduceScatter):
                each.expect(records)
            # On a GPU, FSDP reduces on another stream while the pass continues.
            if isinstance(each, (Replicas, ReduceScatter)) and gradients[0].is_cuda:
                each.average.clock.overlap(gradients[0].device)
                self.streams[each.average.clock] = torch.cuda.current_stream(gradients[0].device)

    def time_wait(self, wait: Callable[[Any, Any], None], event: Any, stream: Any = None) -> None:
        """Times the waits of the compute stream for FSDP's streams. Those for all-gathers count
        too, because they queue up after the gradients."""
        with contextlib.ExitStack() as timers:
            for clock, compute in self.streams.items():
                if stream == compute == torch.cuda.current_stream(compute.device):
                    timers.enter_context(clock.waiting(compute.device))
            wait(event, stream)

    def end(self) -> None:
        self.streams.clear()


def install(context: Context) -> None:
    """Patches FSDP2 when the script imports it, if the job compresses or shards within nodes."""
    global _context
    _context = context if context.compresses else None
    within_nodes = sharding.WithinNodes(context) if context.options.shards_within_nodes else None
    passes = BackwardPass()

    def initialise_and_prepare(initialise: Callable[[Any], None], state: Any) -> None:
        root = private.uninitialised_fsdp_root(state)
        initialise(state)
        if within_nodes is not None:
            within_nodes.before_pass(root)
        if root is None or not context.compresses:
            return
        if lacking := patches.missing(*NEEDED):
            context.warn_not_applied(
                f" to FSDP2, because PyTorch {torch.__version__} lacks {lacking}"
            )
        else:
            _compress(context, root, passes)

    def patch() -> None:
        if patches.missing(FULLY_SHARD, patches.FSDP_START):  # FSDP2 is there from PyTorch 2.6 on
            return
        patches.wrap(patches.FSDP_START, initialise_and_prepare)
        if within_nodes is not None:
            patches.wrap(FULLY_SHARD, within_nodes.shard)
        if context.compresses and not patches.missing(*NEEDED):
            patches.precede(patches.FSDP_REDUCE, passes.before_reduce)
            if context.options.compression.levels:
                patches.wrap(patches.STREAM_WAIT, passes.time_wait)

    if context.compresses or within_nodes is not None:
        patches.after_import(patches.FSDP, patch)
