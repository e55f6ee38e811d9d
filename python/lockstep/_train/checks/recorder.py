"""Records the run that `lockstep check` compares with the reference, and gives it the
reference's seeds and short epochs.

The run is an ordinary `lockstep train`. The training code does not know of the recorder, which
wraps its methods.
"""

from __future__ import annotations

import contextlib
import functools
import json
import os
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch
from torch import nn

from ..._base import abi
from ..._base.nested import moved
from ..._base.patching import replaced, wrapped
from ..._reference import noise
from ..._reference.conditions import Conditions
from ..._reference.plan import Plan, Shortening
from ..._reference.record import Part
from ..data import datasets, samplers, streams
from ..data.collation import collate_with
from ..data.cursor import Cursor, length_of
from ..data.datasets import Datasets, Request
from ..data.evaluation_split import Choice
from ..data.loader import Loader, request_of
from ..data.source import Data
from ..data.split import Split
from ..gradients import Gradients
from ..metrics.evaluation import Metrics
from ..objective import Objective
from ..own_optimizer import OwnOptimizer
from ..recipe.script import Script
from ..replica import Replica
from ..runner import Batch, Runner

# `lockstep check` sets this variable to the arguments of Recorder as JSON; see
# analysis/check/comparison.cpp.
VARIABLE = "LOCKSTEP_CHECK_RECORD"
SCATTER = 2**31 - 1  # a prime, so its multiples modulo the size of a dataset are distinct


def _plain(value: Any) -> Any:
    """Returns `value` with plain dictionaries, which the reference can unpickle, in place of
    subclasses."""
    if not isinstance(value, dict):
        return value
    return {name: _plain(each) for name, each in value.items()}


class Recorder:
    """Wraps methods of the training code. Each wrapper gets the original method as its first
    argument.

    Create it before the model file is imported, so that the data workers inherit the wrappers.
    """

    conditions: Conditions
    data: Data
    replica: Replica
    rank: int
    lazy: list[str]  # the parameters and buffers that the first pass initialises

    def __init__(
        self, directory: str, epoch_steps: int, batch: int, divisor: float, every: int, adam: Any
    ) -> None:
        self.directory = Path(directory)
        self.shortening = Shortening(epoch_steps, batch, divisor)
        self.every, self.adam = every, adam
        self.optimizer: OwnOptimizer | None = None
        self.part: Part | None = None  # this rank's record; None during the trial passes
        self.initial: dict[str, Any] = {}  # the weights that the reference cannot get from the file
        self.patches = contextlib.ExitStack()
        wrappers: list[tuple[Any, str, Callable[..., Any]]] = [
            (Data, "__init__", self._open_data),
            (Data, "split", self._describe_split),
            (Data, "_epoch_length", self._epoch_length),
            (Loader, "_resolve", self._scatter),
            (Cursor, "_iterate", self._iterate),
            (samplers, "length_of", lambda *_: None),  # makes the loader count a sampler's items
            (streams, "length_of", self._stream_length),
            (Datasets, "read", self._read),
            (Split, "_get", self._get),
            (Replica, "describe", self._describe),
            (OwnOptimizer, "__init__", self._make_optimizer),
            (Runner, "reseed", self._reseed),
            (Replica, "_train", self._pass),
            (Runner, "forward", self._pass),
            (Objective, "evaluate_loss", self._with_fixed_noise),
            (Metrics, "_call", self._with_fixed_noise),
            # The backward pass needs fixed noise too, because it may recompute activations.
            (Gradients, "run", self._with_fixed_noise),
            (OwnOptimizer, "step", self._with_fixed_noise),
        ]
        for owner, name, wrapper in wrappers:
            stand_in = wrapped(getattr(owner, name), wrapper)
            self.patches.enter_context(replaced(owner, name, stand_in))

    @classmethod
    def if_requested(cls) -> Recorder | None:
        """Returns a recorder if `lockstep check` has started this run, and otherwise None."""
        return cls(**json.loads(os.environ[VARIABLE])) if VARIABLE in os.environ else None

    # These wrappers shorten the epochs, and seed the loading of data.

    def _open_data(
        self, original: Any, data: Data, script: Script, *arguments: Any, **options: Any
    ) -> None:
        """Wraps Data.__init__(). A stream gets a single shard, as in the reference."""
        self.conditions, self.data = Conditions(str(script.path), self.shortening), data
        if streams.defines_stream(script):
            vars(script.module)["streams"] = 1
        original(data, script, *arguments, **options)

    def _chooses_order(self) -> bool:
        """Returns whether Lockstep chooses the order of the model file's dataset, because it has no
        sampler."""
        return (
            self.data.defined
            and not self.data.datasets.used[True].streamed
            and not self.data.datasets.order
        )

    def _describe_split(self, original: Any, data: Data, training: bool) -> dict[str, Any]:
        """Wraps Data.split(), so that the trainer sees the size of the shortened training split."""
        described: dict[str, Any] = original(data, training)
        if training and self._chooses_order():
            return {**described, "samples": data._epoch_length()}
        return described

    def _epoch_length(self, original: Any, data: Data) -> Any:
        """Returns the number of samples in a shortened epoch."""
        length = original(data)
        if self._chooses_order():
            return min(length, self.shortening.steps * self.shortening.batch)
        return length

    def _scatter(self, original: Any, loader: Loader, request: Request) -> Any:
        """Spreads the indices of the shortened epoch over the whole split, which may be sorted by
        class."""
        if request.training and self._chooses_order():
            size = len(self.data.datasets.splits[True])
            request = request._replace(
                indices=tuple(each * SCATTER % size for each in request.indices)
            )
        return original(loader, request)

    def _iterate(self, _: Any, cursor: Cursor) -> Any:
        return self.conditions.epoch(
            cursor.iterable, cursor.epoch, is_sampler=cursor.name == "the sampler"
        )

    def _stream_length(self, _: Any, stream: Any) -> int | None:
        """Returns the length of a stream's shortened epoch, or None if the stream has no length."""
        length = length_of(stream)
        return length and min(length, self.conditions.most_items() or length)

    def _read(self, original: Any, source: Datasets, request: Any) -> Any:
        """Wraps Datasets.read(), so that collate() gets the same random numbers as in the
        reference."""

        def with_conditions(function: Any, samples: Any) -> Any:
            return collate_with(
                function and functools.partial(self.conditions.collate, function), samples
            )

        with replaced(datasets, "collate_with", with_conditions):
            return original(source, request)

    def _get(self, original: Any, split: Split, getter: Any, *arguments: Any) -> Any:
        """Wraps Split._get(), so that each sample gets the same random numbers as in the
        reference."""
        return original(split, functools.partial(self.conditions.sample, getter), *arguments)

    # These wrappers seed the passes, and record their weights and batches.

    def _describe(self, original: Any, replica: Replica, *arguments: Any) -> Any:
        """Wraps Replica.describe(), which runs the trial passes. Recording begins when it
        returns."""
        self.replica, task = replica, replica.script.task
        if replica.loader is None:
            task.epoch_steps = self.shortening.steps
        state = replica.model.state_dict(keep_vars=True)
        self.lazy = [name for name, each in state.items() if nn.parameter.is_lazy(each)]
        if replica.settings.init_weights:
            self.initial = moved(
                {name: each for name, each in state.items() if name not in self.lazy}, "cpu"
            )
        spec = original(replica, *arguments)
        self.rank = replica.plan.rank if replica.plan else 0
        self.part = Part.read(self.directory, self.rank)
        self.part.first_resumed = self.part.steps
        return spec

    def _make_optimizer(
        self, original: Any, optimizer: OwnOptimizer, *arguments: Any, **options: Any
    ) -> None:
        original(optimizer, *arguments, **options)
        self.optimizer = optimizer

    def _reseed(self, original: Any, runner: Runner, purpose: str, *keys: Any) -> None:
        """Wraps Runner.reseed(). After the trial passes, the reference's seeds replace
        Lockstep's."""
        if self.part is None:
            original(runner, purpose, *keys)
        else:
            self.conditions.seed_pass(runner.model, purpose, runner.script.task.step)

    def _with_fixed_noise(self, original: Any, *arguments: Any, **options: Any) -> Any:
        """Calls `original` with deterministic dropout, noise and batch norm, except in the trial
        passes."""
        with noise.fixed(None if self.part is None else self.replica.script.task.step):
            return original(*arguments, **options)

    def _pass(self, original: Any, runner: Runner, call: abi.Pass) -> None:
        """Runs a pass of training or evaluation, records its batch, and stores this rank's
        record."""
        assert self.part
        try:
            with replaced(runner, "batch", functools.partial(self._batch, runner.batch)):
                original(runner, call)
        finally:  # a failed pass aborts the process, so the record cannot be written later
            self.part.write(self.directory, self.rank)

    def _batch(self, original: Any, request: abi.Batch) -> Any:
        """Returns the requested microbatch, and records its samples and the weights that it
        meets."""
        part, runner = self.part, self.replica
        assert part
        step, training = runner.script.task.step, bool(request.training)
        if training:
            self._begin_step(part, step)
        else:
            part.trace.before_evaluation(step, runner.model)
        microbatches = part.training if training else part.evaluation
        key = step if training else runner.script.task.evaluation_set
        if runner.loader is not None and (not training or self._chooses_order()):
            indices = runner.loader._resolve(request_of(request))[0].indices  # type: ignore[union-attr]
            microbatches.setdefault(key, {})[request.position] = list(indices)
        batch: Batch = original(request)
        if runner.loader is None:
            path = self.directory / f"{training}-{key}-{request.position}.pt"
            torch.save(moved(batch.data, "cpu"), path)
            microbatches.setdefault(key, {})[request.position] = str(path)
        # A rank without a share of a small last batch gets filler samples, which the reference
        # lacks.
        if training and not (runner.loader and runner.loader.size(request_of(request)) == 0):
            part.trace.add_batch(step, batch.data)
        return batch

    def _begin_step(self, part: Part, step: int) -> None:
        """Records the state before a step, and requests a stop once enough steps have been
        recorded."""
        replica, optimizer = self.replica, self.optimizer
        part.plan = part.plan or self._plan(part)
        part.steps = step + 1
        part.epoch_steps = part.epoch_steps or replica.script.task.steps_per_epoch
        schedulers = optimizer.schedule.schedulers if optimizer else []
        if optimizer and optimizer.evaluation:
            results = optimizer.evaluation[1]
            part.plan.monitors = [
                each.metric_among(results) for each in schedulers if each.follows_evaluations
            ]
        optimizers = optimizer.optimizers if optimizer else []
        part.trace.before_step(
            step, replica.model, optimizers, [each.scheduler for each in schedulers]
        )
        # The first launch stops early in the second epoch, and the resumed launch early in the
        # third.
        if step >= part.epoch_steps * (2 if part.first_resumed else 1):
            os.kill(os.getpid(), signal.SIGUSR1)

    def _plan(self, part: Part) -> Plan:
        """Returns the settings with which the reference repeats this run. Also completes `part`."""
        replica, task, settings = self.replica, self.replica.script.task, self.replica.settings
        if any(each.dtype.itemsize == 2 for each in replica.parameters.trainable):
            part.obstacle = "a plain loop has no f32 master weights for 16-bit parameters"
        part.global_batch = replica.global_batch
        plan = Plan(
            str(replica.script.path), task.steps, self.shortening.batch, self.every, seed=task.seed
        )
        plan.args = _plain(task.args)
        plan.device = str(replica.device)
        plan.shortening = self.shortening
        plan.described = {
            name: getattr(task, name) for name in ("input", "target", "classes", "class_names")
        }
        plan.clip_norm, plan.loss = settings.clip_norm, replica.objective.options
        plan.microbatch = replica.microbatch if replica.collectives.used else 0
        plan.adam = None if self.optimizer else self.adam
        plan.detectors = [
            name
            for name, each in replica.model.named_modules()
            if each in replica.objective.detectors
        ]
        if replica.loader is not None:
            choice = Choice(*self.data.facts["choice"])
            plan.training_split, plan.evaluation_split = self.data.settings.train_split, choice.name
            plan.other_splits = tuple(each for each in choice.passed_over if each != choice.name)
        state = replica.model.state_dict()
        weights = self.initial | moved({name: state[name] for name in self.lazy}, "cpu")
        if weights and self.rank == 0:
            plan.weights = str(self.directory / "initial.pt")
            torch.save(weights, plan.weights)
        return plan
