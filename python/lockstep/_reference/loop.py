"""The definition of `lockstep train net.py`: a plain PyTorch loop in one process, on whole global
batches.

On any number of ranks, with gradient accumulation and across resumes, a run must agree with it to
rounding. docs/guides/recipe.md shows its core, and tests/torch/test_departures.py searches for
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


def train(
    net: Any,
    task: Task,
    model: nn.Module,
    batches: Iterable[Any],
    sets: Sets,
    every: int,
    clip: float,
) -> Iterator[dict[str, float]]:
    """Yields the loss of each step, and the results of each evaluation. `every`, `clip`: see the
    config."""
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
                except Exception:  # it needs a closure, as L-BFGS and SAM do
                    optimizer.step(lambda batch=batch: keeping_buffers(model, gradients, batch))
        task.step += 1
        yield {} if loss is None else {"training loss": loss.item()}

        results = None
        if sets and (task.step == task.steps or (every and task.step % every == 0)):
            set_mode(False, model, frozen, optimizers)
            yield (results := evaluate(net, task, model, sets))
        if task.step < task.steps:
            advance(schedulers, task, results)


def mean(value: Any) -> Any:
    """Of a loss or a metric, which may be a sum and a count. A count of 0 is like None."""
    if not isinstance(value, (tuple, list)):
        return value
    return value[0] / value[1] if value[1] else None


def set_mode(
    training: bool, model: nn.Module, frozen: list[nn.Module], optimizers: list[Any]
) -> None:
    model.train(training)
    for module in frozen:
        module.eval()
    set_optimizer_mode(training, optimizers)


def frozen_in_evaluation(module: nn.Module) -> list[nn.Module]:
    """Such as a teacher, which stays in that mode."""
    frozen = []
    for child in module.children() if module.training else ():
        if child.training:
            frozen += frozen_in_evaluation(child)
        elif child.state_dict() and not any(each.requires_grad for each in child.parameters()):
            frozen.append(child)
    return frozen


def set_optimizer_mode(training: bool, optimizers: list[Any]) -> None:
    for optimizer in optimizers:
        if hasattr(optimizer, "eval") and vars(optimizer).get("in_training") != training:
            # it is schedule-free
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


@dataclass
class Scheduler:
    """With the keys of Lightning's lr_scheduler_config."""

    scheduler: Any
    interval: str
    frequency: int = 1
    monitor: str = ""
    pending: float | None = None  # the last result of this epoch

    @property
    def is_plateau(self) -> bool:
        inner = getattr(self.scheduler, "lr_scheduler", self.scheduler)  # timm wraps PyTorch's
        return hasattr(inner, "mode") and "metrics" in inspect.signature(inner.step).parameters


def unpack(made: Any, interval: str) -> tuple[list[Any], list[Scheduler]]:
    """The optimizers and schedulers in any of the forms of Lightning's configure_optimizers()."""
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
    epoch, offset = divmod(task.step, task.steps_per_epoch)
    for each in sorted(schedulers, key=lambda each: each.is_plateau):
        is_due = (
            task.step % (each.frequency * (task.steps_per_epoch if each.interval == "epoch" else 1))
            == 0
        )
        if each.is_plateau and results:
            each.pending = results[each.monitor or "loss"]
        if hasattr(each.scheduler, "step_update"):  # those of timm know their own interval
            if each.is_plateau and results:
                each.scheduler.step(epoch, each.pending)
            elif not each.is_plateau:
                if offset == 0:
                    each.scheduler.step(epoch)
                each.scheduler.step_update(task.step)
        elif not each.is_plateau:
            if is_due:
                each.scheduler.step()
        elif is_due and each.pending is not None and (results or each.interval == "epoch"):
            each.scheduler.step(each.pending)
            each.pending = None


@torch.no_grad()
def evaluate(net: Any, task: Task, model: nn.Module, sets: Sets) -> dict[str, float]:
    """The results of the first set are also reported without its name."""
    results: dict[str, float] = {}
    for task.evaluation_set, (name, whole) in enumerate(sets.items()):
        loss = mean(task.call(net.loss, model, batch := whole()))
        values = {} if loss is None else {"loss": float(loss)}
        if callable(getattr(net, "metrics", None)):
            values |= results_of(task.call(net.metrics, model, batch))
        results |= {f"{name}/{key}": value for key, value in values.items() if len(sets) > 1}
        results |= values if task.evaluation_set == 0 else {}
    task.evaluation_set = 0
    return results


def is_metric(value: Any) -> bool:
    """Of torchmetrics."""
    return isinstance(value, nn.Module) and all(
        hasattr(value, name) for name in ("update", "compute", "reset")
    )


def results_of(value: Any, name: str = "") -> dict[str, float]:
    """Of what metrics() returns for a whole set."""
    if isinstance(value, Mapping) and not is_metric(value):
        return {
            path: x
            for key, each in value.items()
            for path, x in results_of(each, path_of(name, key)).items()
        }
    first, *arguments = value if isinstance(value, (tuple, list)) else [value]
    if is_metric(first):
        if arguments:
            first.reset()
            first.to(
                next((each.device for each in arguments if isinstance(each, torch.Tensor)), "cpu")
            )
            first.update(*arguments)
        value = first.compute()
        first.reset()
        return numbers_in(
            value, name or ("" if isinstance(first, nn.ModuleDict) else type(first).__name__)
        )
    if callable(first):
        return numbers_in(
            first(*(each.cpu() if isinstance(each, torch.Tensor) else each for each in arguments)),
            name,
        )
    return numbers_in(mean(value) if len(arguments) == 1 else value, name)


def path_of(name: str, key: Any) -> str:
    return f"{name}/{key}" if name and key != name else str(key)


def numbers_in(value: Any, name: str) -> dict[str, float]:
    """Entries of dicts and arrays get their key or index after a slash."""
    if hasattr(value, "shape"):
        count = torch.Size(value.shape).numel()
        value = value.item() if count == 1 else value.tolist() if count <= 1000 else None
    value = value._asdict() if hasattr(value, "_asdict") else value
    entries = (
        value.items()
        if isinstance(value, Mapping)
        else enumerate(value)
        if isinstance(value, (tuple, list))
        else ()
    )
    found = {
        path: x for key, each in entries for path, x in numbers_in(each, path_of(name, key)).items()
    }
    return {name: float(value)} if isinstance(value, (int, float)) else found
