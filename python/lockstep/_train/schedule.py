"""The learning-rate schedulers of the user's file, advanced to the step that the trainer asks
for."""

from __future__ import annotations

import copy
import inspect
import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Any

from torch.optim.lr_scheduler import LambdaLR, ReduceLROnPlateau

from .._base.library import LockstepError
from .._base.messages import listing, warn
from .recipe.logged import Logged
from .task import UNCOUNTED, Task

FORMS = "return an optimizer, or an optimizer and a scheduler"
COUNTS = ("samples", "tokens", "elements")
# These metrics are better when lower. They include kFallingWords of trainer/metric/criterion.cpp.
FALLING = re.compile(
    r"loss|error|perplexity|mse|mae|(?<![a-z])(ppl|nll|err|wer|cer|fid|kid|lpips|s?mape|ece)(?![a-z])"
)
# How a step is computed depends on the device, so a resumed run takes these from the file.
IMPLEMENTATION = ("fused", "foreach", "capturable")


def direction_of(criterion: str) -> str:
    """Returns "min" or "max" for a value of eval.best, or for the name of a metric."""
    name, _, direction = criterion.partition("=")
    return direction or ("min" if FALLING.search(name.lower()) else "max")


def is_scheduler(value: Any) -> bool:
    return hasattr(value, "optimizer") and hasattr(value, "state_dict")


def state_of(scheduler: Any) -> dict[str, Any]:
    """Returns a scheduler's state without callables and optimizers, which would make a copy of the
    state include the model. Wrapped schedulers are replaced by their states."""
    state = scheduler.state_dict() if hasattr(scheduler, "state_dict") else vars(scheduler)
    own = {
        key: value
        for key, value in state.items()
        if not (callable(value) or hasattr(value, "param_groups"))
    }
    return {key: state_of(value) if is_scheduler(value) else value for key, value in own.items()}


def load_state(scheduler: Any, state: dict[str, Any]) -> None:
    wrapped = {
        key: value for key, value in vars(scheduler).items() if is_scheduler(value) and key in state
    }
    for key, each in wrapped.items():
        load_state(each, state[key])
    getattr(scheduler, "load_state_dict", vars(scheduler).update)({**state, **wrapped})


@dataclass
class Scheduler:
    """A scheduler and when it steps. The fields are those of Lightning's lr_scheduler_config."""

    scheduler: Any
    interval: str
    frequency: int = 1
    monitor: str = ""
    counts_batches: bool = False  # as in Lightning, `frequency` counts the steps within an epoch
    logged: Logged | None = None  # has the monitored value, if training_step() logs it
    # This calls Lightning's lr_scheduler_step(), given the completed steps and the metric.
    hook: Callable[[int, float | None], None] | None = None

    def __post_init__(self) -> None:
        # timm wraps PyTorch's class, and transformers has one of its own.
        self.plateau = getattr(self.scheduler, "lr_scheduler", self.scheduler)
        takes_metric = "metrics" in inspect.signature(self.plateau.step).parameters and hasattr(
            self.plateau, "mode"
        )
        self.follows_evaluations = takes_metric or isinstance(self.plateau, ReduceLROnPlateau)
        self.pending: float | None = None  # the result of an evaluation, until the epoch ends
        self.is_timm = hasattr(self.scheduler, "step_update")

    @property
    def mode(self) -> str:
        return str(self.plateau.mode)

    @property
    def per_epoch(self) -> bool:
        if self.is_timm:
            return bool(getattr(self.scheduler, "t_in_epochs", True))
        return self.interval == "epoch"

    def check_epochs(self, task: Task) -> None:
        """Raises or warns if the scheduler counts epochs, but a stream has no known epoch
        boundary."""
        remedy = "count in steps" if self.is_timm else 'set its "interval" to "step"'
        needs_evaluation = self.follows_evaluations and not self.is_timm
        if needs_evaluation:
            remedy += ' and its "frequency" to the value of eval.every_steps'
        # If the data could not be counted, steps_per_epoch is only a stand-in for the real length.
        if task.steps_per_epoch and task.epoch_unknown:
            raise LockstepError(
                f"{self} needs epochs, but {UNCOUNTED}", f"give the data a __len__, or {remedy}"
            )
        if task.stream_end_unseen and needs_evaluation:
            warn(
                f"{self} never steps, because the first epoch of the stream is longer than the "
                f"run: {remedy}"
            )

    def is_due(self, step: int, task: Task) -> bool:
        """Returns whether the scheduler steps after `step` completed steps."""
        if self.per_epoch:
            return step % (self.frequency * task.steps_per_epoch) == 0
        if self.frequency > 1 and self.counts_batches:
            step = (step - 1) % task.steps_per_epoch + 1
        return step % self.frequency == 0

    def advance(self, step: int, task: Task) -> None:
        """Steps the scheduler if it is due. Call it once before each step but the first."""
        if self.is_timm:  # timm's schedulers ignore the unit that they do not use
            if self.per_epoch and step % task.steps_per_epoch == 0:
                self.scheduler.step(step // task.steps_per_epoch)
            self.scheduler.step_update(step)
        elif self.is_due(step, task):
            if self.logged is None:
                self._step(step)
            elif (value := self.logged.value(self.monitor)) is not None:
                self._step(step, value)

    def _step(self, step: int, *metric: float) -> None:
        """Calls the scheduler's step(), or the hook that replaces it."""
        if self.hook:
            self.hook(step, metric[0] if metric else None)
        else:
            self.scheduler.step(*metric)

    def metric_among(self, names: Collection[str]) -> str:
        """Returns which of an evaluation's results a plateau scheduler monitors. Raises if it is
        missing."""
        rising = (name for name in names if direction_of(name) == "max" and name not in COUNTS)
        name = self.monitor or ("loss" if self.mode == "min" else next(rising, ""))
        if name not in names:
            wanted = f"'{name}'" if name else "a metric that should rise"
            message = (
                f"{type(self.scheduler).__name__} needs {wanted}, but evaluation reports "
                f"{listing(names)}"
            )
            raise LockstepError(
                message, "set the scheduler's `monitor`, or eval.best, to one of them"
            )
        return name

    def observe(self, step: int, task: Task, values: dict[str, float]) -> None:
        """Passes an evaluation's result to a plateau scheduler, or keeps it for the end of the
        epoch."""
        value = values[self.metric_among(values)]
        if self.is_timm:
            self.scheduler.step(step // task.steps_per_epoch, value)
        elif self.per_epoch:
            self.pending = value
        elif self.is_due(step, task):
            self._step(step, value)

    def end_epoch(self, step: int, task: Task) -> None:
        """Steps a plateau scheduler with the interval "epoch" on the epoch's last evaluation, as
        Lightning does."""
        if self.pending is not None and self.is_due(step, task):
            self._step(step, self.pending)
            self.pending = None

    def __str__(self) -> str:
        if self.follows_evaluations and (self.is_timm or not self.per_epoch):
            unit = "evaluation"
        else:
            unit = "epoch" if self.per_epoch else "step"
        return f"{type(self.scheduler).__name__} per {unit}"


def configured(scheduler: Any, options: Mapping[str, Any], interval: str) -> Scheduler:
    """Applies the `options` of a Lightning scheduler config. `interval` is the default for it."""
    fields = {key: options[key] for key in ("interval", "frequency", "monitor") if options.get(key)}
    return Scheduler(scheduler, **{"interval": interval, **fields})


def unpack(made: Any, interval: str) -> tuple[list[Any], list[Scheduler]]:
    """Returns the optimizers and schedulers in the result of optimizer(), which may have any form
    that Lightning's configure_optimizers() accepts. `interval` is the schedulers' default."""
    optimizers: list[Any] = []
    schedulers: list[Scheduler] = []

    def visit(item: Any, options: Mapping[str, Any]) -> None:
        if isinstance(item, Mapping):
            for key in "optimizer", "lr_scheduler", "scheduler":
                visit(item.get(key), {**options, **item})
        elif isinstance(item, (tuple, list)):
            for each in item:
                visit(each, options)
        elif hasattr(item, "param_groups") and hasattr(item, "step"):
            optimizers.append(item)
        elif hasattr(item, "step") and (hasattr(item, "state_dict") or hasattr(item, "optimizer")):
            schedulers.append(configured(item, options, interval))
        elif callable(item) and optimizers:  # a factor as a function of the step
            for each in optimizers:
                visit(LambdaLR(each, item), options)
        elif item is not None:
            raise LockstepError(f"optimizer() returned a {type(item).__name__}", FORMS)

    visit(made, {})
    if not optimizers:
        raise LockstepError("optimizer() returned no optimizer", FORMS)
    return optimizers, schedulers


class Schedule:
    """Steps all schedulers. Its state includes the hyperparameters of the parameter groups, which
    they change."""

    def __init__(
        self, optimizers: list[Any], schedulers: list[Scheduler], task: Task, runs_ahead: bool
    ) -> None:
        """`runs_ahead`: a step may be prepared before the previous one is known to have succeeded,
        as on a GPU."""
        self.optimizers, self.schedulers = optimizers, schedulers
        self.task = task
        self.runs_ahead = runs_ahead
        for each in schedulers:
            if each.per_epoch:
                each.check_epochs(task)
        self.step = 0  # the groups have the hyperparameters of this step
        self.observed = -1  # the step of the last evaluation that the schedulers have seen
        self.initial = self.state()
        self.previous: dict[str, Any] | None = None

    @property
    def groups(self) -> list[dict[str, Any]]:
        return [group for each in self.optimizers for group in each.param_groups]

    def state(self) -> dict[str, Any]:
        groups = [
            {key: value for key, value in each.items() if key != "params"} for each in self.groups
        ]
        schedulers = [state_of(each.scheduler) for each in self.schedulers]
        progress = {
            "step": self.step,
            "observed": self.observed,
            "pending": [each.pending for each in self.schedulers],
        }
        return copy.deepcopy({**progress, "groups": groups, "schedulers": schedulers})

    def restore(self, state: dict[str, Any]) -> None:
        state = copy.deepcopy(state)
        self.step, self.observed = state["step"], state["observed"]
        for each, saved in zip(self.schedulers, state["schedulers"]):
            load_state(each.scheduler, saved)
        for each, pending in zip(self.schedulers, state.get("pending", ())):
            each.pending = pending
        for group, saved in zip(self.groups, state["groups"]):
            group.update(saved)
        self.keep_implementation(self.groups)

    def keep_implementation(self, groups: list[dict[str, Any]]) -> None:
        """Resets the IMPLEMENTATION entries of these groups to the values that the file has set."""
        for group, initial in zip(groups, self.initial["groups"]):
            group.update({key: initial[key] for key in IMPLEMENTATION if key in initial})

    def advance(self, step: int, evaluation: tuple[int, dict[str, float]] | None) -> None:
        """Steps the schedulers until `step` steps are complete, and passes them a new evaluation.

        If a step that was prepared ahead has not run, this first returns to the state before it.
        """
        if step < self.step and self.previous:
            self.restore(self.previous)
        if self.runs_ahead and self.schedulers and step > self.step:
            self.previous = self.state()
        advances = self.step < step
        while self.step < step:
            self.step += 1
            for each in self.schedulers:
                if not each.follows_evaluations:
                    each.advance(self.step, self.task)
        if evaluation and evaluation[0] > self.observed:
            self.observed = evaluation[0]
            for each in self.schedulers:
                if each.follows_evaluations:
                    each.observe(evaluation[0], self.task, evaluation[1])
        for each in self.schedulers if advances else ():
            each.end_epoch(step, self.task)

    def redefine(self, saved: dict[str, Any], saved_initial: dict[str, Any]) -> None:
        """Resumes with a file, arguments or a length that have changed: what they now specify takes
        effect.

        Other entries of the groups keep their saved values, because some optimizers store their
        state there.
        """
        adaptive = any(each.follows_evaluations or each.logged for each in self.schedulers)
        replays = not adaptive or len(saved["schedulers"]) != len(self.schedulers)
        self.restore(self.initial if replays else saved)
        versions = zip(self.initial["groups"], saved_initial["groups"], saved["groups"])
        for group, (now, then, last) in zip(self.groups, versions):
            group.update(last)
            group.update(
                {key: value for key, value in now.items() if repr(value) != repr(then.get(key))}
            )
            if replays and (self.schedulers or saved["schedulers"]):
                group["lr"] = copy.deepcopy(now["lr"])
        self.keep_implementation(self.groups)
        self.observed = saved["observed"]
        self.previous = None
