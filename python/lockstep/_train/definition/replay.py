"""Trains the user's file with the plain loop, or with Lightning's Trainer, on the batches that a run has recorded.

Both get the seeds of that run, so dropout and noise agree too.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import torch
from torch import nn

from ..._base.nested import cloned, map_leaves
from .. import flags
from ..metrics.objects import MetricObjects
from ..model import build
from ..objective import Objective, is_detector
from ..recipe.optimizers import call_file
from ..recipe.script import Script
from ..seeds import derive, seed_all
from ..state import weights
from . import loop
from .trace import EPOCH_STEPS, Recorder, Trace, default_optimizer

NUDGE = 1 + 3e-6  # a factor of the gradients that changes little but their rounding


class Replay:
    """One run of the definition. A `nudged` one shows what rounding and the noise of an evaluation can change."""

    def __init__(self, script: Script, record: Recorder, nudged: bool) -> None:
        self.script, self.task = script, script.task
        self.record, self.nudged = record, nudged
        self.settings, self.device = record.facts["settings"], record.facts["device"]
        self.trace = Trace()
        self.task.step, self.task.steps, self.task.epoch_steps = 0, record.facts["steps"], EPOCH_STEPS
        if hdf5 := self.settings.hdf5:
            self.task.input, self.task.target = tuple(hdf5["input"]), tuple(hdf5["target"])
            self.task.classes = hdf5["classes"]
        seed_all(self.task.seed, self.device)

    def read(self, path: Path) -> Any:
        batch = torch.load(path, weights_only=False)
        return map_leaves(lambda leaf: leaf.to(self.device) if hasattr(leaf, "to") else leaf, batch)

    def seed(self, *keys: int | str) -> None:
        seed_all(derive(self.task.seed, *keys), self.device)

    def seed_pass(self, training: bool, step: int) -> None:
        self.seed("model", training, self.record.training[step][0] if training else int(self.nudged))

    def prepare(self, model: nn.Module) -> None:
        """Once the file has built it and set its flags. The recorded run uses neither TF32 nor cuDNN's tuning."""
        flags.apply_precision("f32")
        flags.Tuning(tune=False)
        settings = self.settings
        if settings.init_weights:
            weights.load(model, settings.init_weights, settings.init_mismatch, settings.init_prefix)

    def run_loop(self) -> None:
        script, record = self.script, self.record
        model = self.model = build(script)
        self.prepare(model)
        model.to(self.device)
        self.objective = Objective(script, model, replace(self.settings, training=True))
        self.objective.restore(record.facts["choices"])
        self.objects = MetricObjects(script, model, self.device)
        self.objects.discover()
        net = SimpleNamespace(optimizer=self._optimizer, loss=self._loss)
        if script.defines("metrics"):
            net.metrics = self._metrics
        names = list(script.evaluation_sets) or [""]
        single = all(len(each) == 1 for each in record.evaluation.values())
        sets = {names[number]: self.read(each[0]) for number, each in record.evaluation.items() if single}
        for results in loop.train(net, self.task, model, self._batches(), sets, every=EPOCH_STEPS, clip=0):
            if model.training:
                self.trace.add_loss(self.task.step - 1, results.get("training loss", 0))
                if script.step_hook:
                    self.task.step -= 1
                    script.step_hook()
                    self.task.step += 1
            else:
                self.trace.add_results(self.task.step, results)

    def _batches(self) -> Iterator[Any]:
        for step, (_, path) in sorted(self.record.training.items()):
            if self.script.epoch_hook and step % EPOCH_STEPS == 0:
                self.model.train()
                self.seed("epoch", step)
                self.script.epoch_hook()
            yield self.read(path)

    def _optimizer(self, model: nn.Module) -> Any:
        if self.record.facts["replaces_optimizer"]:
            vars(self.script.module).update(optimizer=default_optimizer, scheduler=None)
        self.optimizers, schedulers = call_file(self.script, model)
        for each, needs_closure in zip(self.optimizers, self.record.facts["closures"]):
            each.step = functools.update_wrapper(functools.partial(self._step, each.step, needs_closure), each.step)
        return [*self.optimizers, *map(vars, schedulers)]

    def _step(self, step: Any, needs_closure: bool, *closure: Any) -> Any:
        if needs_closure and not closure:
            raise TypeError("the optimizer needs a closure")
        self.seed("optimizer", self.task.step)
        return step(*closure)

    def _loss(self, model: nn.Module, batch: Any) -> torch.Tensor | None:
        """Includes the default losses, and what the split check has corrected."""
        training = model.training
        if training:
            self.trace.before_step(self.task.step, model, self.optimizers)
        else:
            self.trace.before_evaluation(self.task.step, model)
            for each in filter(is_detector, model.modules()) if self.record.facts["detects"] else ():
                each.training = True
        self.seed_pass(training, self.task.step)
        with torch.set_grad_enabled(training or self.record.facts["gradients"] or self.objective.needs_graph):
            loss = self.objective.loss(cloned(batch), training)
        if not training:
            model.eval()
        return None if loss.labels == 0 else loss.mean * NUDGE if self.nudged else loss.mean

    def _metrics(self, model: nn.Module, batch: Any) -> Any:
        self.objects.reset()
        with torch.set_grad_enabled(self.record.facts["gradients"]):
            return self.task.given_to(self.script.module.metrics, 2)(model, cloned(batch))


def lightning_package(script: Script) -> tuple[Any, Any]:
    """The package and the model, if the whole recipe is that of a LightningModule. Otherwise the former is None."""
    packages = [sys.modules[name] for name in ("lightning.pytorch", "pytorch_lightning") if name in sys.modules]
    if any(map(script.defines, ("loss", "metrics", "optimizer"))) or not packages:
        return None, None
    model = script.call_with_task("model")
    return next((each for each in packages if isinstance(model, each.LightningModule)), None), model
