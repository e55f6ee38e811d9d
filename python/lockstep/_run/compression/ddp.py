"""Compresses the gradients of a DistributedDataParallel model."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel

from ..._base.search import parameters_in
from ..distributed.context import Context
from ..distributed.ddp import obstacle, sources
from .average import COMPRESSIBLE, Average


def _gradient_view(values: torch.Tensor, parameter: torch.Tensor) -> torch.Tensor:
    """Returns a parameter's part of a bucket as PyTorch indexes its gradient, in real numbers.

    GradBucket.gradients() ignores the memory format, and covers half of a complex gradient.
    """
    like = torch.empty_like(parameter, device="meta")
    if like.stride() != parameter.stride():  # DDP keeps only the strides of a dense parameter
        like = like.contiguous()
    if parameter.is_complex():
        if parameter.ndim < 2:
            return values
        like = torch.view_as_real(like)
    return values.as_strided(like.shape, like.stride())


class Hook:
    """The communication hook of one DDP model. One exchange covers all of DDP's buckets, however it
    cuts them."""

    def __init__(self, context: Context, model: DistributedDataParallel) -> None:
        self.process_group = model.process_group
        self.average = Average(context, model.process_group, self, source=sources[model])
        self.model = weakref.ref(model)
        self.parameters: dict[str, torch.Tensor] = {}  # those in the buckets so far
        named = parameters_in(model.module)
        self.names = {id(each): name for name, each in named.items()}
        self.device = next(each for each in named.values() if each.requires_grad).device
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
        with self.average.context.groups.own_traffic():
            return self._reduce(bucket)

    def _reduce(self, bucket: Any) -> torch.futures.Future[torch.Tensor]:
        """Collective. Returns the future of a bucket's mean. Compressed ones end with the last."""
        buffer = bucket.buffer()
        planned = self.average.exchange is not None
        compressible = (
            not buffer.is_sparse and buffer.dtype in COMPRESSIBLE and buffer.device == self.device
        )
        gradients = self._gradients_of(bucket, buffer) if compressible else {}
        if gradients:
            self.gradients.update(gradients)
            self.buckets.append(gradients)
            self.average.clock.overlap(self.device)
            self.average.add_transfer(buffer)
        if compressible and planned:
            result: torch.futures.Future[torch.Tensor] = torch.futures.Future()
            self.waiting.append((result, buffer))
        else:
            if gradients:  # the others are no part of either total
                self.average.meter.count_all_reduce(buffer)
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
            self.average.release()
        self.average.context.warn_not_applied(", because the script registers its own DDP hook")

    def _gradients_of(self, bucket: Any, buffer: torch.Tensor) -> dict[str, torch.Tensor]:
        """Returns the gradients in a bucket by name. The views are cached, because they cost host
        time."""
        known, views = self.views.get(bucket.index(), (None, {}))
        if known is not buffer:
            parameters = {self.names[id(each)]: each for each in bucket.parameters()}
            sizes = [each.numel() * (2 if each.is_complex() else 1) for each in parameters.values()]
            pairs = zip(parameters.items(), buffer.split(sizes))
            views = {name: _gradient_view(part, each) for (name, each), part in pairs if len(part)}
            self.parameters.update(parameters)
            self.views[bucket.index()] = buffer, views
        return views

    def _end_step(self) -> None:
        """Hands the averaged buckets back to DDP. It also plans the next exchange, if needed."""
        average = self.average
        with average.clock.waiting(self.device):
            if average.exchange is not None:
                average.send(self.gradients, complete=True)
            for work in self.exact if average.clock.is_on else ():
                work.wait()
        average.end_step(self.parameters, self.gradients)
        self.steps += 1
        # By then, DDP has cut its buckets in the order in which the backward pass completes them.
        cut_step = 3 if getattr(self.model(), "static_graph", False) else 2
        # After a resume, `auto` knows its level, and does not wait for that order.
        may_begin = self.steps >= cut_step or average.plan.name in average.plan.levels[1:]
        is_due = average.exchange is None or self.steps == cut_step
        if may_begin and is_due and self.gradients and average.plan.label:
            average.create(self.buckets)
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


def compressing(context: Context, model: DistributedDataParallel) -> Hook | None:
    """Returns a Hook for the model, or None if it cannot have one."""
    if model.process_group.size() == 1:
        return None
    if found := obstacle(model, context.groups):
        context.warn_not_applied(f", because of {found}")
        return None
    return Hook(context, model)
