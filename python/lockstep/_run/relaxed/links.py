"""The process groups within and between the groups of a rule."""

from __future__ import annotations

import os
from typing import Any

import torch
import torch.distributed as dist
from torch import nn

from ..._base import torch_private
from ..._base.audit.audit import DIFFERENT
from ..._base.search import buffers_in, modules_in
from ..._base.relaxed.links import Links, Tensors
from ..._base.relaxed.rule import Rule
from ..compression.average import Average, in_buckets
from ..distributed.context import Context
from ..distributed.groups import own_subgroup


class TorchLinks(Links):
    """Process groups with the backend and the timeout of the script's default group."""

    def __init__(self, context: Context, rule: Rule) -> None:
        """Collective."""
        super().__init__(dist.get_rank(), rule.partition(dist.get_world_size()))
        self.world = dist.group.WORLD
        self.timeout_s = torch_private.group_timeout(self.world).total_seconds()
        self.within = self._own_group(self.partition)
        self.across = self._own_group(self.counterparts)
        self.deltas = (
            Average(context, self.across, self, rule.period, model=list(range(self.ranks)))
            if self.groups > 1
            else None
        )
        self.has_averaged = False
        # The models since the last synchronisation, by id(), and the buffers that DDP leaves out.
        self.modules: dict[int, tuple[nn.Module, set[str]]] = {}

    def _own_group(self, partition: list[list[int]]) -> Any:
        """Collective. Returns this rank's process group of a partition; None if all are alone."""
        if len(partition) == self.ranks:
            return None
        if len(partition) == 1:
            return self.world
        return own_subgroup(partition)

    def contains(self, group: Any) -> bool:
        """Returns whether a process group, or else the default one, is within this group."""
        return set(dist.get_process_group_ranks(group or self.world)) <= set(self.ranks_within)

    def average(self, tensors: Tensors, compresses: bool = False) -> float:
        if not self.has_averaged:  # NCCL allocates its buffers outside PyTorch's cache
            torch.cuda.empty_cache()
            self.has_averaged = True
        return super().average(tensors, compresses)

    def plan(self, deltas: Tensors) -> None:
        assert self.deltas is not None
        self.deltas.create(in_buckets(deltas))

    def send_deltas(self, deltas: Tensors) -> float:
        assert self.deltas is not None
        if deltas:
            self.deltas.clock.add(*deltas.values())
            with self.deltas.clock.waiting(self.device):
                self.deltas.send(deltas, complete=True)
        share = self.deltas.meter.share()
        if self.deltas.end_step(deltas, {}) and deltas:
            self.violation = DIFFERENT if self.deltas.audit.failure == DIFFERENT else ""
            self.plan(deltas)
        return share

    def average_across(self, flat: torch.Tensor) -> None:
        dist.all_reduce(flat, group=self.across)
        flat.div_(self.groups)

    def broadcast_within(self, flat: torch.Tensor, member: int) -> None:
        dist.broadcast(flat, self.ranks_within[member], group=self.within)

    def is_open(self) -> bool:
        return dist.group.WORLD is self.world and os.getpid() == self.process

    def share_buffers(self) -> None:
        """Averages the statistics of SyncBatchNorm. Then all ranks get the buffers of rank 0, as
        DDP arranges before each forward pass."""
        modules, self.modules = self.modules, {}
        for module, ignored in modules.values():
            layers = [e for e in modules_in(module).values() if isinstance(e, nn.SyncBatchNorm)]
            statistics = buffers_in(nn.ModuleList(layers)).items()
            self.average({name: each.data for name, each in statistics if each.is_floating_point()})
            buffers = [e.data for name, e in buffers_in(module).items() if name not in ignored]
            if buffers:
                staged = [each.to(self.device) for each in buffers]
                torch_private.broadcast_coalesced(self.world, staged)
                torch_private.foreach_copy_(buffers, staged)
