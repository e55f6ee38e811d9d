"""The definition of `lockstep train net.py`: a plain PyTorch loop in one process, on whole global batches.

On any number of ranks, with gradient accumulation and across resumes, a run must agree with it to rounding.
docs/guides/recipe.md shows its core, and tests/torch/test_departures.py searches for departures from it.
"""

from __future__ import annotations

import inspect
import itertools
from collections.abc import Iterable, Iterator
from typing import Any

import torch
from torch import nn
from torch.utils.data import DataLoader, default_collate

from ..metrics.values import numbers_in
from ..model import frozen_in_evaluation
from ..schedule import Scheduler, unpack
from ..task import Task


def train(
    net: Any, task: Task, model: nn.Module, batches: Iterable[Any], sets: dict[str, Any], every: int, clip: float
) -> Iterator[dict[str, float]]:
    """Yields the loss of each step, and the results of each evaluation. `every`, `clip`: see the config."""
    optimizers, schedulers = unpack(task.given_to(net.optimizer, 1)(model), interval="step")
    frozen = [module for _, module in frozen_in_evaluation(model)] if model.training else []

    def gradients(batch: Any) -> Any:
        model.zero_grad()
        loss = mean(task.given_to(net.loss, 2)(model, batch))
        if loss is not None:
            torch.autograd.backward(loss)
            if clip:
                nn.utils.clip_grad_norm_(model.parameters(), clip)
        return loss

    for batch in itertools.islice(batches, task.steps):
        set_mode(True, model, frozen, optimizers)
        if (loss := gradients(batch)) is not None:  # None skips the batch
            for optimizer in optimizers:
                try:
                    optimizer.step()
                except Exception:  # it needs a closure, as L-BFGS and SAM do
                    optimizer.step(lambda batch=batch: keeping_buffers(model, gradients, batch))
        task.step += 1
        yield {} if loss is None else {"training loss": loss.item()}

        results = None
        if task.step == task.steps or (every and task.step % every == 0):
            set_mode(False, model, frozen, optimizers)
            yield (results := evaluate(net, task, model, sets))
        if task.step < task.steps:
            advance(schedulers, task, results)


def mean(value: Any) -> Any:
    """Of a loss or a metric, which may be a sum and a count. A count of 0 is like None."""
    if not isinstance(value, (tuple, list)):
        return value
    return value[0] / value[1] if value[1] else None


def set_mode(training: bool, model: nn.Module, frozen: list[nn.Module], optimizers: list[Any]) -> None:
    model.train(training)
    for module in frozen:
        module.eval()
    for optimizer in optimizers:
        if hasattr(optimizer, "eval") and vars(optimizer).get("in_training") != training:  # it is schedule-free
            optimizer.train() if training else optimizer.eval()
            optimizer.in_training = training


def keeping_buffers(model: nn.Module, function: Any, batch: Any) -> Any:
    """Running statistics advance once per step."""
    before = [each.clone() for each in model.buffers()]
    with torch.enable_grad():
        result = function(batch)
    for buffer, value in zip(model.buffers(), before):
        buffer.data.copy_(value)
    return result


def advance(schedulers: list[Scheduler], task: Task, results: dict[str, float] | None) -> None:
    epoch, offset = divmod(task.step, task.steps_per_epoch)
    for each in sorted(schedulers, key=lambda each: each.follows_evaluations):
        period = each.frequency * (task.steps_per_epoch if each.per_epoch else 1)
        if each.follows_evaluations and each.per_epoch and not each.is_timm:
            each.pending = results[each.metric_among(results)] if results else each.pending
            if each.pending is not None and task.step % period == 0:
                each.scheduler.step(each.pending)
                each.pending = None
        elif each.follows_evaluations:
            if results and (each.is_timm or task.step % period == 0):
                each.scheduler.step(*[epoch] * each.is_timm, results[each.metric_among(results)])
        elif each.is_timm:
            if offset == 0:
                each.scheduler.step(epoch)
            each.scheduler.step_update(task.step)
        elif task.step % period == 0:
            each.scheduler.step()


@torch.no_grad()
def evaluate(net: Any, task: Task, model: nn.Module, sets: dict[str, Any]) -> dict[str, float]:
    """Each set is a single batch. The results of the first are also reported without its name."""
    results: dict[str, float] = {}
    for task.evaluation_set, (name, batch) in enumerate(sets.items()):
        loss = mean(task.given_to(net.loss, 2)(model, batch))
        values = {} if loss is None else {"loss": loss}
        if callable(getattr(net, "metrics", None)):
            returned = task.given_to(net.metrics, 2)(model, batch)
            values.update(returned if isinstance(returned, dict) else {"": returned})
        for key, value in values.items():
            if hasattr(value, "compute"):  # of torchmetrics
                metric, value = value, value.compute()
                metric.reset()
            elif isinstance(value, (tuple, list)):
                value = value[0](*value[1:]) if callable(value[0]) else mean(value)
            for path, number in numbers_in(key, value):
                results[f"{name}/{path}".lstrip("/")] = number
                if task.evaluation_set == 0:
                    results[path] = number
    return results


def loader(net: Any, task: Task, dataset: Any, size: int, training: bool) -> Any:
    """With data.shuffle=false. `dataset` is a result of dataset(), and `size` is batch.global."""
    if isinstance(dataset, DataLoader):
        return dataset
    collate: Any = getattr(net, "collate", default_collate)
    knows_split = "training" in inspect.signature(collate).parameters
    return DataLoader(
        dataset,
        size,
        sampler=task.given_to(net.sampler, 1)(dataset) if training and hasattr(net, "sampler") else None,
        collate_fn=lambda samples: collate(samples, training=training) if knows_split else collate(samples),
        drop_last=training,
    )


def epochs(batches: Any) -> Iterator[Any]:
    for epoch in itertools.count():
        for each in batches.dataset, batches.sampler, batches.batch_sampler:
            if hasattr(each, "set_epoch"):
                each.set_epoch(epoch)
        yield from batches
