"""The definition of `lockstep train net.py`: a plain PyTorch loop in one process, on whole global
batches.

On any number of ranks, with gradient accumulation and across resumes, a run must agree with it to
rounding. docs/guides/pytorch.md shows its core, and tests/torch/test_departures.py searches for
departures from it.
"""

from __future__ import annotations

import inspect
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import torch
from torch import nn

from .plan import Task

Sets = Mapping[str, Callable[[], Any]]  # each returns an evaluation set as one batch
MOST_ELEMENTS = 1000  # a larger array among the metrics is not reported


def train(
    net: Any,
    task: Task,
    model: nn.Module,
    batches: Iterable[Any],
    sets: Sets,
    every: int,
    clip: float,
) -> Iterator[dict[str, float]]:
    """Trains `model` with the functions of `net`. Yields the loss of each step, and each
    evaluation's results.

    It evaluates every `every` steps and at the end. Unless `clip` is 0, it limits the gradient's
    norm.
    """
    optimizers, schedulers = unpack(task.call(net.optimizer, model), "step")
    frozen = frozen_in_evaluation(model)

    def gradients(batch: Any) -> Any:
        model.zero_grad()
        loss = mean(task.call(net.loss, model, batch))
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
                except Exception:  # the optimizer needs a closure, as L-BFGS and SAM do
                    optimizer.step(lambda batch=batch: keeping_buffers(model, gradients, batch))
        task.step += 1
        yield {} if loss is None else {"training loss": loss.item()}

        results = None
        if sets and (task.step == task.steps or (every and task.step % every == 0)):
            set_mode(False, model, frozen, optimizers)
            results = evaluate(net, task, model, sets)
            yield results
        if task.step < task.steps:
            advance(schedulers, task, results)


def mean(value: Any) -> Any:
    """Returns a loss or a metric as a mean. A pair is a sum and a count, and gives None for a count
    of 0."""
    if not isinstance(value, (tuple, list)):
        return value
    return value[0] / value[1] if value[1] else None


def set_mode(
    training: bool, model: nn.Module, frozen: list[nn.Module], optimizers: list[Any]
) -> None:
    """Puts the model and the optimizers into training or evaluation mode. `frozen` stay in the
    latter."""
    model.train(training)
    for module in frozen:
        module.eval()
    set_optimizer_mode(training, optimizers)


def frozen_in_evaluation(module: nn.Module) -> list[nn.Module]:
    """Returns the frozen submodules that are in evaluation mode, such as a teacher, and must stay
    in it."""
    frozen = []
    for child in module.children() if module.training else ():
        if child.training:
            frozen += frozen_in_evaluation(child)
        elif child.state_dict() and not any(each.requires_grad for each in child.parameters()):
            frozen.append(child)
    return frozen


def set_optimizer_mode(training: bool, optimizers: list[Any]) -> None:
    """Switches the mode of schedule-free optimizers, which have train() and eval() like a
    module."""
    for optimizer in optimizers:
        if hasattr(optimizer, "eval") and vars(optimizer).get("in_training") != training:
            if training:
                optimizer.train()
            else:
                optimizer.eval()
            optimizer.in_training = training


def keeping_buffers(model: nn.Module, function: Any, batch: Any) -> Any:
    """Returns function(batch), and restores the buffers, so that a closure does not advance running
    statistics again."""
    before = [each.clone() for each in model.buffers()]
    with torch.enable_grad():
        result = function(batch)
    for buffer, value in zip(model.buffers(), before):
        buffer.data.copy_(value)
    return result


@dataclass
class Scheduler:
    """A learning-rate scheduler, with the settings that Lightning's lr_scheduler_config has."""

    scheduler: Any
    interval: str
    frequency: int = 1
    monitor: str = ""
    pending: float | None = None  # the monitored result with which a plateau scheduler steps next

    @property
    def is_plateau(self) -> bool:
        """Whether the scheduler follows a metric, as ReduceLROnPlateau does."""
        inner = getattr(self.scheduler, "lr_scheduler", self.scheduler)  # timm wraps the scheduler
        return hasattr(inner, "mode") and "metrics" in inspect.signature(inner.step).parameters


def unpack(made: Any, interval: str) -> tuple[list[Any], list[Scheduler]]:
    """Returns the optimizers and the schedulers in `made`, which has any form that Lightning's
    configure_optimizers() may return.

    `interval`, "step" or "epoch", applies to a scheduler that has none of its own.
    """
    optimizers: list[Any] = []
    schedulers: list[Scheduler] = []
    pending: list[tuple[Any, Mapping[str, Any]]] = [(made, {"interval": interval})]
    while pending:
        item, options = pending.pop(0)
        if isinstance(item, Mapping):
            pending[:0] = [
                (item.get(key), {**options, **item})
                for key in ("optimizer", "lr_scheduler", "scheduler")
            ]
        elif isinstance(item, (tuple, list)):
            pending[:0] = [(each, options) for each in item]
        elif hasattr(item, "param_groups"):
            optimizers.append(item)
        elif hasattr(item, "step"):
            keys = "interval", "frequency", "monitor"
            schedulers.append(
                Scheduler(item, **{key: options[key] for key in keys if options.get(key)})
            )
        elif callable(item):  # a factor as a function of the step
            pending[:0] = [
                (torch.optim.lr_scheduler.LambdaLR(each, item), options) for each in optimizers
            ]
    if not optimizers:
        raise ValueError("optimizer() returned nothing that has param_groups")
    return optimizers, schedulers


def advance(schedulers: list[Scheduler], task: Task, results: dict[str, float] | None) -> None:
    """Steps the schedulers that are due after a step. `results` are those of its evaluation, if
    any."""
    for each in sorted(schedulers, key=lambda each: each.is_plateau):
        if each.is_plateau and results:
            each.pending = results[each.monitor or "loss"]
        period = each.frequency * (task.steps_per_epoch if each.interval == "epoch" else 1)
        is_due = task.step % period == 0
        has_result = each.pending is not None and (results or each.interval == "epoch")
        if hasattr(each.scheduler, "step_update"):
            _advance_timm_scheduler(each, task, results)
        elif is_due and not each.is_plateau:
            each.scheduler.step()
        elif is_due and has_result:
            each.scheduler.step(each.pending)
            each.pending = None


def _advance_timm_scheduler(each: Scheduler, task: Task, results: dict[str, float] | None) -> None:
    """Passes the epoch and the step to a scheduler of timm, which knows its own interval."""
    epoch, offset = divmod(task.step, task.steps_per_epoch)
    if not each.is_plateau:
        if offset == 0:
            each.scheduler.step(epoch)
        each.scheduler.step_update(task.step)
    elif results:
        each.scheduler.step(epoch, each.pending)


@torch.no_grad()
def evaluate(net: Any, task: Task, model: nn.Module, sets: Sets) -> dict[str, float]:
    """Returns the loss and the metrics of all evaluation sets.

    With several sets, each name begins with that of its set. The first set's results are also
    returned without that prefix.
    """
    results: dict[str, float] = {}
    for task.evaluation_set, (name, whole) in enumerate(sets.items()):
        batch = whole()
        loss = mean(task.call(net.loss, model, batch))
        values = {} if loss is None else {"loss": float(loss)}
        if callable(getattr(net, "metrics", None)):
            values |= results_of(task.call(net.metrics, model, batch))
        results |= {f"{name}/{key}": value for key, value in values.items() if len(sets) > 1}
        results |= values if task.evaluation_set == 0 else {}
    task.evaluation_set = 0
    return results


def is_metric(value: Any) -> bool:
    """Returns whether the value has the interface of a torchmetrics object."""
    return isinstance(value, nn.Module) and all(
        hasattr(value, name) for name in ("update", "compute", "reset")
    )


def results_of(value: Any, name: str = "") -> dict[str, float]:
    """Returns named numbers for the value that the model file's metrics() has returned for a whole
    set.

    That value is a number, a sum and a count, a torchmetrics object or a function followed by its
    arguments, or a dictionary of such values.
    """
    if isinstance(value, Mapping) and not is_metric(value):
        results: dict[str, float] = {}
        for key, each in value.items():
            results |= results_of(each, path_of(name, key))
        return results
    first, *arguments = value if isinstance(value, (tuple, list)) else [value]
    if is_metric(first):
        is_collection = isinstance(first, nn.ModuleDict)  # its members have their own names
        default_name = "" if is_collection else type(first).__name__
        return numbers_in(_computed(first, arguments), name or default_name)
    if callable(first):
        on_host = (each.cpu() if isinstance(each, torch.Tensor) else each for each in arguments)
        return numbers_in(first(*on_host), name)
    return numbers_in(mean(value) if len(arguments) == 1 else value, name)


def _computed(metric: Any, arguments: list[Any]) -> Any:
    """Returns the value of a torchmetrics object, for `arguments` if there are any, and resets
    it."""
    if arguments:
        devices = (each.device for each in arguments if isinstance(each, torch.Tensor))
        metric.reset()
        metric.to(next(devices, "cpu"))
        metric.update(*arguments)
    value = metric.compute()
    metric.reset()
    return value


def path_of(name: str, key: Any) -> str:
    """Returns "name/key", or only the key if the name is empty or equal to it."""
    return f"{name}/{key}" if name and key != name else str(key)


def numbers_in(value: Any, name: str) -> dict[str, float]:
    """Returns the numbers in a nested value. The name of an entry has its key or index after a
    slash."""
    if hasattr(value, "shape"):
        count = torch.Size(value.shape).numel()
        if count > MOST_ELEMENTS:
            return {}
        value = value.item() if count == 1 else value.tolist()
    if isinstance(value, (int, float)):
        return {name: float(value)}
    if hasattr(value, "_asdict"):
        value = value._asdict()
    if isinstance(value, (tuple, list)):
        value = dict(enumerate(value))
    found: dict[str, float] = {}
    if isinstance(value, Mapping):
        for key, each in value.items():
            found |= numbers_in(each, path_of(name, key))
    return found
