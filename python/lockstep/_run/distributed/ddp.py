"""Finds the script's DistributedDataParallel models, and compresses their gradients if the job has
a compressor."""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel

from ..._base import torch_private
from .. import patches
from .compression import COMPRESSIBLE, Average, Context
from .groups import Groups


class Hook:
    """The communication hook of one DDP model. One exchange covers all of DDP's buckets, however it
    cuts them."""

    def __init__(self, context: Context, model: DistributedDataParallel) -> None:
        self.process_group = model.process_group
        self.average = Average(context, model.process_group)
        self.names = {id(each): name for name, each in model.module.named_parameters()}
        self.device = next(each for each in model.module.parameters() if each.requires_grad).device
        self.gradients: dict[str, torch.Tensor] = {}
        self.buckets: list[dict[str, torch.Tensor]] = []  # the same gradients, as DDP has cut them
        # By the index of a bucket: its buffer, and the views of its gradients.
        self.views: dict[int, tuple[torch.Tensor, dict[str, torch.Tensor]]] = {}
        self.waiting: list[tuple[torch.futures.Future[torch.Tensor], torch.Tensor]] = []
        self.steps = 0
        self.replacement: Any = None  # the script's own hook

    def __call__(self, bucket: Any) -> torch.futures.Future[torch.Tensor]:
        if self.replacement is not None:
            return self.replacement(bucket)  # type: ignore[no-any-return]
        buffer = bucket.buffer()
        planned = self.average.exchange is not None and bool(self.average.compressor)
        compressible = (
            not buffer.is_sparse and buffer.dtype in COMPRESSIBLE and buffer.device == self.device
        )
        gradients = self._gradients_of(bucket, buffer) if compressible else {}
        if gradients:
            self.gradients.update(gradients)
            self.buckets.append(gradients)
        if compressible and planned:
            result: torch.futures.Future[torch.Tensor] = torch.futures.Future()
            self.waiting.append((result, buffer))
        else:
            work = dist.all_reduce(
                buffer.div_(len(self.average.members)), group=self.process_group, async_op=True
            )
            result = work.get_future().then(lambda done: done.value()[0])
        if planned:
            self.average.send(self.gradients, complete=bucket.is_last())
        if bucket.is_last():
            self._end_step()
        return result

    def give_way(self, hook: Callable[[Any], Any]) -> None:
        """Passes all later buckets to the script's own hook."""
        self.replacement = hook
        self.average.context.warn_not_applied(", because the script registers its own DDP hook")

    def _gradients_of(self, bucket: Any, buffer: torch.Tensor) -> dict[str, torch.Tensor]:
        """Returns the gradients in a bucket by name. The views are cached, because they cost host
        time."""
        known, views = self.views.get(bucket.index(), (None, {}))
        if known is not buffer:
            pairs = zip(bucket.parameters(), bucket.gradients())
            views = {self.names[id(each)]: gradient for each, gradient in pairs if each.numel()}
            self.views[bucket.index()] = buffer, views
        return views

    def _end_step(self) -> None:
        """Hands the averaged buckets back to DDP. After step 2, it also plans the exchange."""
        self.steps += 1
        if self.steps == 2 and self.gradients:
            # DDP has now ordered its buckets as the backward pass completes them.
            self.average.plan(self.buckets)
        elif self.steps == 2:
            self.average.context.warn_not_applied(
                " to a model without dense fp32, bf16 or fp16 gradients"
            )
        for result, buffer in self.waiting:
            result.set_result(buffer)
        self.gradients = {}
        self.buckets = []
        self.waiting = []


def _call_hook(state: Callable[[Any], Any], bucket: Any) -> Any:
    return state(bucket)


# DDP compares the annotations with its own types, but in this file they are strings.
_call_hook.__annotations__ = {}


def obstacle(model: DistributedDataParallel, groups: Groups) -> str:
    """Returns what keeps the model from getting a hook of ours, or an empty string."""
    if torch_private.ddp_comm_hooks(model):
        return "a communication hook that DDP already has"
    if torch_private.uses_python_reducer(model):
        return "DDP's Python reducer"
    if getattr(model, "skip_all_reduce_unused_params", False):
        return "DDP's skip_all_reduce_unused_params"
    return "" if groups.has_torch_ranks() else "a script that numbers its ranks itself"


def compressing(context: Context, model: DistributedDataParallel) -> Hook | None:
    """Returns a Hook for the model, or None if it cannot have one."""
    if model.process_group.size() == 1:
        return None
    if found := obstacle(model, context.groups):
        context.warn_not_applied(f", because of {found}")
        return None
    return Hook(context, model)


def alive(models: list[weakref.ref[DistributedDataParallel]]) -> list[DistributedDataParallel]:
    """Returns the models that the script still has."""
    return [model for reference in models if (model := reference()) is not None]


def parameter_shapes(models: list[weakref.ref[DistributedDataParallel]]) -> list[list[int]]:
    """Returns the shapes of the trainable parameters of the models that the script still has."""
    parameters = (each for model in alive(models) for each in model.parameters())
    return [list(each.shape) for each in parameters if each.requires_grad and each.numel()]


def install(
    attach: Callable[[DistributedDataParallel], Any] | None,
    models: list[weakref.ref[DistributedDataParallel]],
) -> None:
    """Appends each new model to `models`, and registers the hook that `attach` returns for it.

    That hook's give_way() gets any hook that the script registers later.
    """
    construct = DistributedDataParallel.__init__
    register = DistributedDataParallel.register_comm_hook
    hooks: weakref.WeakKeyDictionary[DistributedDataParallel, Any] = weakref.WeakKeyDictionary()

    @functools.wraps(construct)
    def construct_and_attach(
        model: DistributedDataParallel, *arguments: Any, **keywords: Any
    ) -> None:
        construct(model, *arguments, **keywords)
        models.append(weakref.ref(model))
        hook = None if attach is None else attach(model)
        if hook is not None:
            register(model, hook, _call_hook)
            # DDP would register the hook in a copy of the model, which could not share the
            # connection.
            torch_private.ddp_comm_hooks(model).clear()
            hooks[model] = hook

    @functools.wraps(register)
    def register_or_replace(model: DistributedDataParallel, state: object, hook: Any) -> None:
        """Lets the script's hook replace ours, because DDP accepts only one."""
        if (ours := hooks.pop(model, None)) is None:
            return register(model, state, hook)
        ours.give_way(functools.partial(hook, state))
        torch_private.ddp_comm_hooks(model).append((hook, state))

    patches.assign(f"{patches.DDP}.__init__", construct_and_attach)
    if attach is not None:
        patches.assign(f"{patches.DDP}.register_comm_hook", register_or_replace)
