"""Applies the job's synchronisation rule to the script's DistributedDataParallel models.

DDP keeps its process group of all ranks. A communication hook averages the gradients within a
group, and global hooks of torch.optim drive _base/relaxed/local_steps.py.
"""

from __future__ import annotations

import contextlib
import functools
import os
import sys
import weakref
from collections.abc import Callable
from typing import Any, NoReturn

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel
from torch.optim import Optimizer
from torch.optim.optimizer import (
    register_optimizer_step_post_hook,
    register_optimizer_step_pre_hook,
)

from ..._base import job, torch_private
from ..._base.library import LockstepError
from ..._base.relaxed.barrier import OptionalBarrier
from ..._base.relaxed.links import Links, Tensors, nan_unless_finite, ring_share
from ..._base.relaxed.local_steps import LocalSteps
from ..._base.relaxed.rule import Rule
from .. import patches
from ..frameworks import is_creating_state
from ..progress.steps import is_capturing
from . import ddp
from .compression import Average, Context, in_buckets
from .groups import NO_DEADLINE

# These optimizers of torch.distributed.optim communicate between all ranks themselves.
COMMUNICATING = "ZeroRedundancyOptimizer", "PostLocalSGDOptimizer"


class TorchLinks(Links):
    """Process groups with the backend of the script's default group."""

    def __init__(self, context: Context, rule: Rule) -> None:
        """Collective."""
        super().__init__(dist.get_rank(), dist.get_world_size(), rule.groups)
        self.world = dist.group.WORLD
        self.process = os.getpid()
        ranks = range(dist.get_world_size())
        self.within = self._own_group(
            [ranks[first : first + self.members] for first in ranks[:: self.members]]
        )
        self.across = self._own_group([ranks[each :: self.members] for each in range(self.members)])
        self.deltas = Average(context, self.across, rule.period) if self.groups > 1 else None
        # The modules whose buffers DDP would have broadcast since the last synchronisation.
        self.modules: dict[int, tuple[nn.Module, set[str]]] = {}

    def _own_group(self, partition: list[range]) -> Any:
        """Collective. Returns this rank's process group in a partition, or None if it is alone."""
        if len(partition[0]) == 1:
            return None
        if len(partition) == 1:
            return self.world
        return dist.new_subgroups_by_enumeration([list(each) for each in partition])[0]

    def plan(self, deltas: Tensors) -> None:
        assert self.deltas is not None
        self.deltas.plan(in_buckets(deltas))

    def send_deltas(self, deltas: Tensors) -> float:
        assert self.deltas is not None
        before = self.deltas.bytes_sent()
        self.deltas.send(deltas, complete=True)
        return (self.deltas.bytes_sent() - before) / self.deltas.exact_bytes

    def average_across(self, flat: torch.Tensor) -> None:
        dist.all_reduce(flat, group=self.across)
        flat.div_(self.groups)

    def broadcast_within(self, flat: torch.Tensor, member: int) -> None:
        dist.broadcast(flat, self.ranks_within[member], group=self.within)

    def is_open(self) -> bool:
        return dist.group.WORLD is self.world and os.getpid() == self.process

    def share_buffers(self, device: torch.device) -> None:
        """Gives all ranks the buffers of rank 0, as DDP does before each forward pass."""
        modules, self.modules = self.modules, {}
        for module, ignored in modules.values():
            buffers = [each.data for name, each in module.named_buffers() if name not in ignored]
            staged = [each.to(device) for each in buffers]
            if buffers:
                torch_private.broadcast_coalesced(self.world, staged)
                torch_private.foreach_copy_(buffers, staged)


class GroupHook:
    """The communication hook of one DDP model."""

    def __init__(self, owner: Relaxation, model: DistributedDataParallel, links: TorchLinks):
        self.owner = owner
        self.links = links
        self.model = weakref.proxy(model)
        self.is_optimised = False  # an optimizer of torch.optim has some of the parameters
        self.waiting: list[tuple[torch.futures.Future[torch.Tensor], torch.Tensor, Any]] = []

    def __call__(self, bucket: Any) -> torch.futures.Future[torch.Tensor]:
        if not self.waiting:
            self._begin()
        # Without an optimizer nothing would synchronise the groups, so all ranks form one.
        group = self.links.within if self.is_optimised else self.links.world
        buffer, work = bucket.buffer(), None
        if group is not None:
            work = dist.all_reduce(buffer.div_(group.size()), group=group, async_op=True)
            self.links.bytes_sent += (
                0 if buffer.is_sparse else ring_share(group.size()) * buffer.nbytes
            )
        result: torch.futures.Future[torch.Tensor] = torch.futures.Future()
        self.waiting.append((result, buffer, work))
        if bucket.is_last():
            self._end()
        return result

    def _begin(self) -> None:
        model = self.model
        self.owner.reject_capture()
        self.owner.reductions += 1
        self.is_optimised = self.is_optimised or self.owner.has_optimizer(model.module)
        if model.broadcast_buffers:
            self.links.modules[id(model.module)] = model.module, set(model.parameters_to_ignore)

    def _end(self) -> None:
        """Hands the buckets back to DDP. They become NaN on all ranks if any has NaN or Inf.

        GradScaler, schedulers and step counters then act alike on all ranks, as under DDP.
        """
        waiting, self.waiting = self.waiting, []
        for _, _, work in waiting:
            if work is not None:
                work.wait()
        factor = nan_unless_finite([buffer for _, buffer, _ in waiting])
        dist.all_reduce(factor, group=self.links.world)
        factor += 1
        for result, buffer, _ in waiting:
            result.set_result(buffer.mul_(factor.to(buffer.device)))

    def give_way(self, hook: object) -> NoReturn:
        self.owner.reject("the script's own DDP communication hook", "remove the hook")


class Relaxation:
    """The rule of a job under `lockstep run`. A DistributedOptimizer applies it by itself."""

    def __init__(self, rule: Rule, context: Context) -> None:
        """Collective. Starts the barrier's thread."""
        self.rule = rule
        self.context = context
        self.groups = groups = context.groups
        self.process = os.getpid()
        self.steps: LocalSteps | None = None
        self.hooks: weakref.WeakKeyDictionary[nn.Module, GroupHook] = weakref.WeakKeyDictionary()
        self.models = 0  # the number of DDP models so far
        self.names: dict[int, str] = {}  # of the parameters, by id()
        self.optimizers: weakref.WeakSet[Optimizer] = weakref.WeakSet()
        self.stepping: set[int] = set()  # a subclass that calls super().step() runs the hooks twice
        self.reductions = 0
        self.destroyed_groups = 0
        self.barrier = OptionalBarrier(groups.connect(groups.everyone, NO_DEADLINE), self._position)

    def _position(self) -> dict[str, int]:
        """Returns the counters that show how far this rank is in the script."""
        counts = self.groups.counts().items()
        is_exact = not self.groups.has_messages
        return {
            **{name: each.collectives for name, each in counts if each.exact or is_exact},
            "reductions": self.reductions,
            "destroyed groups": self.destroyed_groups,
        }

    def reject(self, what: str, remedy: str) -> NoReturn:
        """Ends the job, because the rule cannot work with `what`."""
        problem = f"sync.name={self.rule.name} does not work with {what}"
        self.context.directory.abort(LockstepError(problem, f"{remedy}, or set sync.name=bulk"))

    def reject_capture(self) -> None:
        if is_capturing():
            self.reject("a CUDA graph of the training step", "capture only parts of the model")

    def install(self) -> None:
        """Installs the patches. Its step hooks must precede those that count and time the steps."""
        register_optimizer_step_pre_hook(torch_private.uncompiled(functools.partial(self._before)))
        register_optimizer_step_post_hook(torch_private.uncompiled(functools.partial(self._after)))
        patches.install("torch.optim.Optimizer.__init__", self._noticing_optimizers)
        patches.install("torch.distributed.destroy_process_group", self._noticing_the_end)
        patches.install(patches.DDP_BUFFERS, self._within_group)

    def _noticing_optimizers(self, construct: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(construct)
        def construct_and_notice(optimizer: Optimizer, *arguments: Any, **keywords: Any) -> None:
            self._check_optimizer(optimizer)
            construct(optimizer, *arguments, **keywords)
            with contextlib.suppress(TypeError):  # a subclass may not be hashable
                self.optimizers.add(optimizer)

        return construct_and_notice

    def _check_optimizer(self, optimizer: Optimizer) -> None:
        for name in COMMUNICATING:
            if isinstance(optimizer, getattr(sys.modules.get("torch.distributed.optim"), name, ())):
                self.reject(name, "use the optimizer that it wraps")

    def _noticing_the_end(self, destroy: Callable[..., None]) -> Callable[..., None]:
        """Returns a wrapper that counts the calls, because NCCL may wait for other ranks in
        them."""

        @functools.wraps(destroy)
        def count_and_destroy(group: Any = None) -> None:
            self.destroyed_groups += group is None or group is dist.group.WORLD
            destroy(group)

        return count_and_destroy

    def _within_group(self, broadcast: Callable[..., None]) -> Callable[..., None]:
        """Returns a wrapper of DDP's broadcast of its buffers that keeps it within the group."""

        @functools.wraps(broadcast)
        def broadcast_within(model: nn.Module, buffers: Any, size: int, root: int = 0) -> None:
            hook = self.hooks.get(model)
            if hook is None or root != 0:  # under join(), the root may be in another group
                broadcast(model, buffers, size, root)
            elif hook.links.within is not None:
                torch_private.broadcast_coalesced(hook.links.within, buffers)

        return broadcast_within

    def attach(self, model: DistributedDataParallel) -> GroupHook | None:
        """Collective. Returns the hook for a new model, or None if the model is not distributed."""
        if model.process_group.size() == 1 < len(self.groups.everyone):
            return None
        if model.process_group.size() < len(self.groups.everyone):
            self.reject("DDP on some of the ranks", "use the default process group")
        if obstacle := ddp.obstacle(model, self.groups):
            self.reject(obstacle, "remove that")
        if self.steps is None:
            links = TorchLinks(self.context, self.rule)
            compresses = bool(self.context.options.compressor)
            self.steps = LocalSteps(
                self.rule, links, self.barrier, "DDP", compresses, self.context.warn_once
            )
        elif not self.steps.links.is_open():
            self.steps.links = TorchLinks(self.context, self.rule)
        # The script may have changed the weights before it wrapped them again.
        self.steps.before_load_state(model)
        prefix = f"{self.models}." if self.models else ""
        self.models += 1
        for name, each in model.module.named_parameters():
            if name not in model.parameters_to_ignore:
                self.names[id(each)] = prefix + name
                weakref.finalize(each, self.names.pop, id(each), None)
        assert isinstance(self.steps.links, TorchLinks)
        self.hooks[model] = GroupHook(self, model, self.steps.links)
        return self.hooks[model]

    def has_optimizer(self, module: nn.Module) -> bool:
        """Returns whether an optimizer of torch.optim has a parameter of this module."""
        own = set(map(id, module.parameters()))
        groups = (group for optimizer in self.optimizers for group in optimizer.param_groups)
        return any(id(each) in own for group in groups for each in group["params"])

    def _before(self, optimizer: Optimizer, *_: object) -> None:
        if os.getpid() != self.process or job.has_optimizers() or is_creating_state():
            return
        self.reject_capture()
        self._check_optimizer(optimizer)
        if self.steps is not None:
            self.stepping.add(id(optimizer))
            self.steps.before_step(optimizer, self.names)
        elif len(self.groups.everyone) > 1:
            self.reject(
                "a model outside DistributedDataParallel, such as one under FSDP",
                "to send less under FSDP2, set fsdp.within_nodes=true and compress.name",
            )

    def _after(self, optimizer: Optimizer, *_: object) -> None:
        if self.steps is not None and id(optimizer) in self.stepping:
            self.stepping.remove(id(optimizer))
            self.steps.after_step(optimizer)
