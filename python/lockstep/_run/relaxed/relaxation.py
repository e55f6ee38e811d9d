"""Applies the job's synchronisation rule to the script's DistributedDataParallel models.

DDP keeps its process group of all ranks. A communication hook averages the gradients within a
group, and global hooks of torch.optim drive _base/relaxed/local_steps.py.
"""

from __future__ import annotations

import functools
import math
import os
import sys
import weakref
from time import monotonic, sleep  # the original, which install() replaces for the script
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
from torch.utils.weak import WeakIdKeyDictionary

from ..._base import job, torch_private
from ..._base.library import LockstepError
from ..._base.messages import current_line
from ..._base.search import buffers_in, parameters_in
from ..._base.patching import replaced
from ..._base.relaxed.barrier import PARTIAL, OptionalBarrier
from ..._base.relaxed.links import nan_unless_finite
from ..._base.relaxed.local_steps import LocalSteps
from ..._base.relaxed.registry import call_site, rules
from ..._base.relaxed.rule import Rule
from ..._base.stepping import is_capturing
from ..._base.torch_private import uncompiled
from ..._base.user_code import is_script_thread
from .. import patches
from ..calls.call import BARRIER, MESSAGES, Call
from ..calls.callers import direct_caller, is_autograd
from ..calls.entry import CallObserver
from ..distributed import ddp
from ..distributed.context import Context
from ..distributed.groups import NO_DEADLINE
from ..frameworks import is_creating_state
from .links import TorchLinks


class GroupHook:
    """The communication hook of one DDP model."""

    def __init__(self, owner: Relaxation, model: DistributedDataParallel, steps: LocalSteps):
        assert isinstance(steps.links, TorchLinks)
        self.owner = owner
        self.steps = steps
        self.links = steps.links
        self.model = weakref.proxy(model)
        known = (each for each in parameters_in(model).values() if each in steps.optimizers.names)
        self.parameters: list[torch.Tensor] = [each for each in known if each.numel()]
        self.is_optimised = False  # an optimizer of torch.optim updates some of the parameters
        self.has_scaler = False  # on all ranks
        self.examined = 0  # the number of optimizers that had been created when it last looked
        self.waiting: list[tuple[torch.futures.Future[torch.Tensor], torch.Tensor, Any]] = []

    def __call__(self, bucket: Any) -> torch.futures.Future[torch.Tensor]:
        if not self.waiting:
            self._begin()
        # Without an optimizer nothing would synchronise the groups, so all ranks form one.
        is_local = self.is_optimised and self.steps.is_local
        group = self.links.within if is_local else self.links.world
        buffer, work = bucket.buffer(), None
        self.links.count_gradients(0 if buffer.is_sparse else buffer.nbytes, is_local)
        if group is not None:
            work = dist.all_reduce(buffer.div_(group.size()), group=group, async_op=True)
        result: torch.futures.Future[torch.Tensor] = torch.futures.Future()
        self.waiting.append((result, buffer, work))
        if bucket.is_last():
            self._end(is_local)
        return result

    def _begin(self) -> None:
        model, owner = self.model, self.owner
        owner.reject_capture()
        owner.reductions += 1
        if not self.is_optimised:
            self._find_optimizer()
        if id(model.module) not in self.links.modules:
            ignored = model.parameters_to_ignore
            if not model.broadcast_buffers:
                ignored = buffers_in(model.module)
            self.links.modules[id(model.module)] = model.module, set(ignored)

    def _find_optimizer(self) -> None:
        """Collective if an optimizer has some of the parameters, or else their master weights."""
        known, created = self.steps.optimizers, list(self.owner.optimizers)
        if not known.hold(created, self.parameters) and self.examined != self.owner.created:
            self.examined = self.owner.created
            for each in created:
                known.adopt(each, self.parameters)
        self.is_optimised = known.hold(created, self.parameters)
        if self.is_optimised:
            scalers = torch.full((), float(self.owner.has_scaler), device=self.links.device)
            dist.all_reduce(scalers, dist.ReduceOp.MIN, self.links.world)
            self.has_scaler = bool(scalers)
        if self.has_scaler:
            self.owner.context.note_once("with a GradScaler, each step still waits for all groups")

    def _end(self, is_local: bool) -> None:
        """Hands the buckets back to DDP. With a GradScaler, they become NaN on all ranks if any has
        NaN or Inf, so that all skip the same steps."""
        waiting, self.waiting = self.waiting, []
        buffers = [buffer for _, buffer, _ in waiting]
        for _, _, work in waiting:
            if work is not None:
                work.wait()
        if self.is_optimised:
            self.steps.after_pass(self.parameters)
        if is_local and not self.steps.is_local:
            dense = (each for each in buffers if not each.is_sparse)
            self.links.average({str(index): each for index, each in enumerate(dense)})
        if is_local and self.has_scaler:
            factor = nan_unless_finite(buffers)
            dist.all_reduce(factor, group=self.links.world)
            factor += 1
            for each in buffers:
                each.mul_(factor.to(each.device))
        for result, buffer, _ in waiting:
            result.set_result(buffer)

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
        self.optimizers: Any = WeakIdKeyDictionary()  # with the passes before their creation
        self.created = 0  # the number of optimizers so far
        self.has_scaler = False
        self.reductions = 0
        self.destroyed_groups = 0
        self.barrier = OptionalBarrier(groups.connect(groups.everyone, NO_DEADLINE), self._position)

    def _position(self) -> dict[str, int]:
        """Returns the counters that show how far this rank is in the script."""
        position = {"reductions": self.reductions, "destroyed groups": self.destroyed_groups}
        for name, each in self.groups.counts().items():
            prefix = PARTIAL if len(each.members) < len(self.groups.everyone) else ""
            if each.exact or not self.groups.has_messages:
                position[prefix + name] = each.collectives
        return position

    def reject(self, what: str, remedy: str) -> NoReturn:
        """Ends the job, because the rule cannot work with `what`."""
        problem = f"{self.context.options.rule_setting} does not work with {what}"
        self.context.directory.abort(LockstepError(problem, f"{remedy}, or set sync.name=bulk"))

    def reject_capture(self) -> None:
        if is_capturing():
            self.reject("a CUDA graph of the training step", "capture only parts of the model")

    def install(self) -> None:
        """Installs the patches. Its step hooks must precede those that count and time the steps."""
        register_optimizer_step_pre_hook(uncompiled(functools.partial(self._before)))
        register_optimizer_step_post_hook(uncompiled(functools.partial(self._after)))
        patches.wrap("torch.amp.GradScaler.__init__", self._create)
        patches.wrap("torch.optim.Optimizer.__init__", self._create)
        for name in f"{patches.DDP}.__init__", patches.DDP_JOINED:  # they copy one rank's weights
            patches.precede(name, self._before_copy, uncompiled)
        patches.precede(patches.DESTROY_GROUP, self._before_end, uncompiled)
        self.groups.entrance.observe(CallObserver(self._before_collective))
        patches.assign("time.sleep", patches.BuiltIn("time.sleep", self._sleep))
        patches.wrap(patches.DDP_BUFFERS, self._broadcast_within, uncompiled)
        patches.wrap("torch.nn.SyncBatchNorm.forward", self._normalise_within, uncompiled)

    def _create(self, construct: Any, created: Any, /, *arguments: Any, **keywords: Any) -> None:
        """Constructs an optimizer or a GradScaler, and takes note of it."""
        construct(created, *arguments, **keywords)
        if isinstance(created, Optimizer):
            self.optimizers[created] = 0 if self.steps is None else self.steps.passes
            self.created += 1
        else:
            self.has_scaler |= torch_private.is_scaler_enabled(created)

    def _links(self) -> TorchLinks | None:
        """Returns the links if this process can use them, and the rule still applies."""
        links = None if self.steps is None or not self.steps.is_local else self.steps.links
        return links if isinstance(links, TorchLinks) and links.is_open() else None

    def _before_copy(self, *_: object, **__: object) -> None:
        if self.steps is not None:
            self.steps.before_read()

    def _before_end(self, group: Any = None) -> None:
        """Averages the replicas while that is possible, because the script may save afterwards."""
        if group is not None and group is not dist.group.WORLD:
            return
        if self.steps is not None and sys.exc_info()[0] in (None, SystemExit):
            unseen = self.steps.steps_apart
            self.steps.before_read()
            self.steps.steps_apart = unseen  # the script has not read the average yet
        self.destroyed_groups += 1  # NCCL may wait for the other ranks in this call

    def _before_collective(self, call: Call) -> None:
        links = self._links() if is_script_thread() else None
        if links is None or self.steps is None or call.collective in MESSAGES:
            return
        # DDP's reducer makes its calls on all ranks, so none of them can be waiting elsewhere.
        if call.group.size() < len(self.groups.everyone) or is_autograd(direct_caller()):
            return
        is_barrier = call.collective == BARRIER
        # Another rank may have to receive a message of this one before it can come.
        if is_barrier or not (self.groups.has_messages or self.steps.is_routine(call_site())):
            rules().join_averages(self.barrier, links.timeout_s)

    def _sleep(self, seconds: float) -> object:
        """Joins an average during time.sleep(), with which a rank may poll for rank 0's file."""
        if seconds <= 0 or not is_script_thread() or self._links() is None:
            return patches.UNKNOWN
        end = monotonic() + seconds
        if self.barrier.wanted.wait(seconds):
            rules().join_averages(self.barrier, timeout_s=0, once=True)
        sleep(max(end - monotonic(), 0))
        return None

    def close(self) -> None:
        """Collective, after the script. Takes part in the saves of the ranks that still run."""
        rules().join_averages(self.barrier, timeout_s=math.inf)
        self.barrier.close()

    def _broadcast_within(
        self, broadcast: Any, model: nn.Module, buffers: Any, size: int, root: int = 0
    ) -> None:
        """Keeps DDP's broadcast of its buffers within the group."""
        hook = self.hooks.get(model)
        # Under join(), the root may be in another group.
        if hook is None or root != 0 or not hook.steps.is_local:
            broadcast(model, buffers, size, root)
        elif hook.links.within is not None:
            torch_private.broadcast_coalesced(hook.links.within, buffers)

    def _normalise_within(self, forward: Any, layer: Any, *arguments: Any, **keywords: Any) -> Any:
        """Runs SyncBatchNorm within the group. A layer with a process group could not be copied."""
        links = self._links() if self.created else None
        if links is None or links.contains(layer.process_group):
            return forward(layer, *arguments, **keywords)
        if links.within is None:
            return torch_private.BatchNorm.forward(layer, *arguments, **keywords)
        with replaced(layer, "process_group", links.within):
            return forward(layer, *arguments, **keywords)

    def attach(self, model: DistributedDataParallel) -> GroupHook | None:
        """Collective. Returns the hook for a new model, or None if the model is not distributed."""
        if model.process_group.size() == 1 < len(self.groups.everyone):
            return None
        if model.process_group.size() < len(self.groups.everyone):
            self.reject("DDP on some of the ranks", "use the default process group")
        if obstacle := ddp.obstacle(model, self.groups):
            self.reject(obstacle, "use plain DDP")
        if self.steps is None:
            links = TorchLinks(self.context, self.rule)
            compresses = bool(self.context.options.compression.label)
            steps = LocalSteps(self.rule, links, self.barrier, "DDP", compresses, self._warn)
            self.steps = rules().add(steps)
        elif not self.steps.links.is_open():
            self.steps.links = TorchLinks(self.context, self.rule)
        if model.find_unused_parameters and not model.static_graph and self.rule.groups > 1:
            self.context.note_once(
                "with find_unused_parameters=True, each step still waits for all groups, as at "
                f"{current_line()}; if each step uses all parameters, pass False to DDP, or "
                "ddp_find_unused_parameters=False to Trainer's arguments"
            )
        prefix = f"{self.models}." if self.models else ""
        self.models += 1
        named = parameters_in(model.module).items()
        ignored = model.parameters_to_ignore
        self.steps.register({prefix + name: each for name, each in named if name not in ignored})
        self.steps.audits = self.steps.passes, self.steps.passes + 2
        self.hooks[model] = GroupHook(self, model, self.steps)
        return self.hooks[model]

    def _warn(self, text: str) -> None:
        self.context.warn_once(f"{self.context.options.rule_setting}: {text}")

    def _before(self, optimizer: Optimizer, arguments: Any, keywords: Any) -> Any:
        if os.getpid() != self.process or job.has_optimizers() or is_creating_state():
            return None
        self.reject_capture()
        if self.steps is None:
            return self._reject_without_ddp(optimizer)
        closure = keywords.get("closure", arguments[1] if len(arguments) > 1 else None)
        has_closure = callable(closure) and not isinstance(closure, nn.Module)
        self.steps.before_step(optimizer, has_closure, self.optimizers.get(optimizer, 0))
        if not has_closure:
            return None
        closure = self.steps.outside_step(optimizer, closure)
        if "closure" in keywords:
            return arguments, {**keywords, "closure": closure}
        return (arguments[0], closure, *arguments[2:]), keywords

    def _reject_without_ddp(self, optimizer: Optimizer) -> None:
        if len(self.groups.everyone) == 1:
            return
        first = optimizer.param_groups[0]["params"][:1]
        remedy = (
            "wrap the model in DDP and remove the script's own all-reduce of the gradients; under "
            "FSDP1, only a change to FSDP2 (fsdp_version: 2) lets Lockstep send less"
        )
        if any(hasattr(each, "device_mesh") for each in first):
            remedy = "to send less under FSDP2, set fsdp.within_nodes=true and compress.name"
        self.reject("a model outside DistributedDataParallel, such as one under FSDP", remedy)

    def _after(self, optimizer: Optimizer, *_: object) -> None:
        if self.steps is not None and os.getpid() == self.process:
            self.steps.after_step(optimizer)
