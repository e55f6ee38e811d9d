"""Finds the script's DistributedDataParallel models, and compresses their gradients if the job has
a compressor."""

from __future__ import annotations

import functools
import inspect
import weakref
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel

from ..._base import torch_private
from .. import patches
from .compression import COMPRESSIBLE, CPU_BUCKET_MIB, Average
from .context import Context
from .groups import Groups

DEFAULT_BUCKET = None, 25  # Accelerate passes the default of DDP, in MiB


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
        self.exact: list[Any] = []  # the uncompressed all-reduces of this step
        self.steps = 0
        self.replacement: Any = None  # the script's own hook

    def __call__(self, bucket: Any) -> torch.futures.Future[torch.Tensor]:
        if self.replacement is not None:
            return self.replacement(bucket)  # type: ignore[no-any-return]
        buffer = bucket.buffer()
        planned = self.average.exchange is not None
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
            self.exact.append(work)
        if bucket.is_last():
            self._end_step()
        elif planned:
            self.average.send(self.gradients, complete=False)
        return result

    def give_way(self, hook: Callable[[Any], Any]) -> None:
        """Passes all later buckets to the script's own hook."""
        self.replacement = hook
        if self.average.exchange is None:  # so the run reports compress.name as unused
            self.average.context.averages.remove(self.average)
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
        """Hands the averaged buckets back to DDP. From step 2 on, it also plans the exchange."""
        average = self.average
        with average.choice.waiting(self.device):
            if average.exchange is not None:
                average.send(self.gradients, complete=True)
            for work in () if average.choice.is_final else self.exact:
                work.wait()
        average.end_step()
        self.steps += 1
        # After step 2, DDP has ordered its buckets as the backward pass completes them.
        if self.steps >= 2 and self.gradients and average.compressor and average.exchange is None:
            average.plan(self.buckets)
        elif self.steps == 2 and not self.gradients:
            average.context.warn_not_applied(
                " to a model without dense fp32, bf16 or fp16 gradients"
            )
        for result, buffer in self.waiting:
            result.set_result(buffer)
        self.gradients = {}
        self.buckets = []
        self.waiting = []
        self.exact = []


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


def _with_small_buckets(
    construct: Callable[..., None], arguments: tuple[Any, ...], keywords: dict[str, Any]
) -> dict[str, Any]:
    """Returns DDP's keywords with the buckets of the exchange on CPUs, unless the script has chosen
    a size. With DDP's large ones, most gradients would arrive too late to overlap."""
    given = inspect.signature(construct).bind(*arguments, **keywords).arguments
    sizes = {name: value for name, value in given.items() if name.startswith("bucket_cap_mb")}
    is_default = all(name in keywords and value in DEFAULT_BUCKET for name, value in sizes.items())
    if is_default and all(each.is_cpu for each in given["module"].parameters()):
        return {**keywords, "bucket_cap_mb": CPU_BUCKET_MIB}
    return keywords


def install(
    attach: Callable[[DistributedDataParallel], Any] | None,
    compresses: bool,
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
        if compresses:
            keywords = _with_small_buckets(construct, (model, *arguments), keywords)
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
