"""Connects a model file to the plain loop of loop.py, and records the trace of that run.

A module that is no LightningModule may still have training_step(), configure_optimizers() and a few
hooks, which then replace the model file's functions.
"""

from __future__ import annotations

import functools
import inspect
import itertools
from collections.abc import Iterator, Mapping
from types import SimpleNamespace
from typing import Any, NamedTuple

import torch
from torch import nn

from .._base.nested import cloned
from .._base.torch_private import original_module
from .._base.user_code import call_with_leading
from . import loop, noise
from .conditions import Conditions
from .data import Source
from .losses import default_loss
from .model_file import ModelFile, overrides
from .trace import Trace

# This relative change of the initial weights is a few times as large as their rounding error.
NUDGE = 5e-7
# The plain loop calls these hooks. It rejects a module with any other hook, or with one of
# REPLACING.
HOOKS = (
    "on_fit_start",
    "on_train_start",
    "on_train_epoch_start",
    "on_train_batch_end",
    "on_train_epoch_end",
)
REPLACING = (
    "backward",
    "optimizer_step",
    "optimizer_zero_grad",
    "lr_scheduler_step",
    "configure_gradient_clipping",
)


class Variant(NamedTuple):
    """How a run of the reference differs from the default run."""

    nudged: bool = False  # changes the initial weights by NUDGE, to show the effect of rounding
    salt: int = 0  # changes the seeds, to show the effect of random numbers
    divides: bool = True  # reads a pair from loss() as a sum and a count, instead of as a mean


class Run:
    """One run of the reference, which writes `trace`."""

    def __init__(self, file: ModelFile, variant: Variant) -> None:
        self.file, self.plan, self.task = file, file.plan, file.task
        self.nudged, self.divides = variant.nudged, variant.divides
        self.conditions = Conditions(self.plan.file, self.plan.shortening, variant.salt)
        self.trace = Trace()
        self.returns_pairs = False
        self.source = Source(file, self.conditions)
        vars(self.task).update(
            self.plan.described,
            steps=self.plan.steps,
            steps_per_epoch=self.source.training.count_steps(),
        )
        self.every = self.task.steps_per_epoch if self.plan.every is None else self.plan.every
        self.model: Any = file.call("model") if self.source.model is None else self.source.model
        self.module: Any = original_module(self.model)
        self.has_step = overrides(self.module, "training_step") and not file.function("loss")
        self.optimizers: list[Any] = []
        self.schedulers: list[Any] = []
        self.frozen: list[nn.Module] = []
        self.batch: Any = None  # of the current step
        self.evaluated: Any = None  # the current evaluation set

    @property
    def taken(self) -> int:
        """The number of steps after which this run stops."""
        return self.plan.taken or self.plan.steps

    def prepare(self) -> None:
        """Sets the precision of the recorded run, and the initial weights. The model must be
        complete."""
        torch.set_float32_matmul_precision("highest")
        torch.backends.cudnn.allow_tf32 = torch.backends.cudnn.benchmark = False
        if self.plan.weights:
            weights = torch.load(self.plan.weights, weights_only=False)
            self.model.load_state_dict(weights, strict=False)
        for each in self.model.parameters() if self.nudged else ():
            if each.requires_grad:
                signs = torch.arange(each.numel(), device=each.device).sin().sign()
                each.data *= 1 + NUDGE * signs.view(each.shape)

    def _reject_unknown_hooks(self) -> None:
        """Raises ValueError if the module has a hook that the plain loop would not call."""
        for name in dir(self.module):
            is_hook = name.startswith("on_") or name in REPLACING
            if is_hook and name not in HOOKS and overrides(self.module, name):
                raise ValueError(
                    f"a plain loop has no place for {name}(), and the model is no LightningModule"
                )

    def train(self) -> None:
        """Trains with the plain loop, and fills in `trace`."""
        if self.has_step:
            self._reject_unknown_hooks()
        self.prepare()
        self.model.to(self.plan.device)
        net = SimpleNamespace(optimizer=self._optimizer, loss=self.loss, metrics=self.metrics)
        sets = {
            name: functools.partial(self.whole, each) for name, each in self.source.sets.items()
        }
        for results in loop.train(
            net, self.task, self.model, self._batches(), sets, self.every, self.plan.clip_norm
        ):
            if not self.model.training:
                self.trace.add_results(self.task.step, results)
                continue
            self.task.step -= 1  # the loop has already counted the step that these calls belong to
            if results:
                self.trace.add_loss(self.task.step, results["training loss"])
            outputs = {"loss": torch.tensor(results["training loss"])} if results else None
            self._hook("on_train_batch_end", outputs, self.batch, self._index())
            self.task.step += 1

    def whole(self, split: Any) -> Any:
        """Returns an evaluation set as one batch, and makes it the current set."""
        self.evaluated = split
        return next(split.batches(0))[0]

    def _index(self) -> int:
        """Returns the index of the current batch within its epoch."""
        return self.task.step % self.task.steps_per_epoch

    def _hook(self, name: str, *arguments: Any) -> Any:
        """Returns the result of the module's method `name`, or None if the module does not define
        it."""
        if not (self.has_step and overrides(self.module, name)):
            return None
        return call_with_leading(getattr(self.module, name), *arguments)

    def _batches(self) -> Iterator[Any]:
        """Yields the training batches of all epochs, and calls the module's hooks between the
        epochs."""
        self._hook("on_fit_start")
        self._hook("on_train_start")
        for epoch in itertools.count():
            noise.fix(None)
            loop.set_mode(True, self.model, self.frozen, self.optimizers)
            self.conditions.seed_pass(self.model, "epoch", self.task.step)
            self._hook("on_train_epoch_start")
            first = self.task.step
            for batch in self.source.training.epoch(epoch):
                self.batch = batch
                self.trace.add_batch(self.task.step, batch)
                yield batch
                noise.fix(None)
                if self.task.step == self.taken:
                    return
            if self.task.step == first:
                raise ValueError(f"epoch {epoch} has no full batch")
            self.conditions.seed_pass(self.model, "on_train_epoch_end", self.task.step)
            self._hook("on_train_epoch_end")

    def make_optimizers(self) -> tuple[list[Any], list[loop.Scheduler]]:
        """Returns the optimizers and schedulers: the plan's Adam, or those of the file or of the
        module."""
        file, model = self.file, self.model
        if self.plan.adam:
            return [torch.optim.Adam(model.parameters(), **self.plan.adam)], []  # type: ignore[arg-type]
        if not file.function("optimizer"):
            file.seed()
            return loop.unpack(type(self.module).configure_optimizers(self.module), "epoch")
        first = next(iter(inspect.signature(file.function("optimizer")).parameters))
        made = file.call(
            "optimizer", model.parameters() if first in ("params", "parameters") else model
        )
        optimizers, schedulers = loop.unpack(made, "step")
        if file.function("scheduler") and not schedulers:
            return loop.unpack(
                [[each, file.call("scheduler", each)] for each in optimizers], "step"
            )
        return optimizers, schedulers

    def _optimizer(self, model: nn.Module) -> Any:
        """Serves as optimizer() for the plain loop. Each optimizer seeds the generators before it
        steps."""
        self.frozen = loop.frozen_in_evaluation(model)
        self.optimizers, schedulers = self.make_optimizers()
        self.schedulers = [each.scheduler for each in schedulers]
        plateaus = [each for each in schedulers if each.is_plateau]
        for each, monitor in zip(plateaus, self.plan.monitors):
            each.monitor = each.monitor or monitor
        for optimizer in self.optimizers:
            seeded_step = functools.partial(self._step, optimizer.step)
            optimizer.step = functools.update_wrapper(seeded_step, optimizer.step)
        return [*self.optimizers, *map(vars, schedulers)]

    def _step(self, step: Any, *closure: Any) -> Any:
        self.conditions.seed_pass(self.model, "optimizer", self.task.step)
        return step(*closure)

    def begin_pass(self, training: bool) -> None:
        """Records the state before a forward pass, seeds the generators, and fixes the noise."""
        if training:
            # The run records learning rates only for the model file's own optimizers.
            optimizers = [] if self.plan.adam else self.optimizers
            self.trace.before_step(self.task.step, self.model, optimizers, self.schedulers)
        else:
            self.trace.before_evaluation(self.task.step, self.model)
        self.conditions.seed_pass(self.model, "model", self.task.step)
        noise.fix(self.task.step)

    def loss(self, model: nn.Module, batch: Any) -> Any:
        """Serves as loss() for the plain loop. Returns a mean in training, and a sum and a count in
        an evaluation."""
        training = model.training
        if training:
            self.begin_pass(training)
            return self._mean_loss(cloned(batch))
        for name in self.plan.detectors:
            model.get_submodule(name).training = True
        try:
            size = self.plan.microbatch
            parts = self.evaluated.batches(size) if size else [(batch, 1)]
            losses = [
                (_with_autograd_if_needed(self._mean_loss, each), samples)
                for each, samples in parts
            ]
            counted = [(loss * samples, samples) for loss, samples in losses if loss is not None]
            return tuple(map(sum, zip(*counted))) or None
        except Exception:
            if not (self.has_step and overrides(self.module, "validation_step")):
                raise
            return None  # only validation_step() accepts such a batch
        finally:
            model.eval()

    def _mean_loss(self, batch: Any) -> Any:
        """Returns the mean loss of a batch, from the model file's loss(), training_step() or the
        default loss."""
        if not self.model.training:
            self.begin_pass(training=False)
        if function := self.file.function("loss"):
            value = self.task.call(function, self.model, batch)
        elif self.has_step:
            value = self._hook("training_step", batch, self._index() if self.model.training else 0)
            value = value.get("loss") if isinstance(value, Mapping) else value
        else:
            return loop.mean(default_loss(self.model, batch, self.plan.loss))
        is_pair = isinstance(value, (tuple, list))
        self.returns_pairs |= is_pair
        return value[0] if is_pair and not self.divides else loop.mean(value)

    def metrics(self, model: nn.Module, batch: Any) -> Any:
        """Resets all torchmetrics objects, and returns the result of the model file's metrics(), if
        it has one."""
        if not (function := self.file.function("metrics")):
            return {}
        candidates: list[Any] = [*model.modules(), *vars(self.file.module).values()]
        for each in candidates:
            if loop.is_metric(each):
                each.reset()
        return _with_autograd_if_needed(functools.partial(self.task.call, function, model), batch)


def _with_autograd_if_needed(function: Any, batch: Any) -> Any:
    """Returns function(batch), and repeats the call with autograd enabled if it fails without.

    For example, a physics-informed network differentiates its output in an evaluation too.
    """
    try:
        return function(cloned(batch))
    except RuntimeError as error:
        if "does not require grad" not in str(error):
            raise
    with torch.enable_grad():
        return function(cloned(batch))
