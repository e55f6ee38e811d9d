"""The definition for a LightningModule: Lightning's own Trainer on one device."""

from __future__ import annotations

import functools
import importlib
from collections.abc import Iterator
from typing import Any

from ..._base.nested import cloned
from ..model import frozen_in_evaluation
from ..recipe.optimizers import has_modes
from .replay import NUDGE, Replay
from .trace import EPOCH_STEPS, default_optimizer

QUIET = dict.fromkeys(["logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary"], False)


class Batches:
    """The recorded training batches, in short epochs."""

    def __init__(self, replay: Replay, trainer: Any) -> None:
        self.replay, self.trainer = replay, trainer

    def __len__(self) -> int:
        return EPOCH_STEPS

    def __iter__(self) -> Iterator[Any]:
        recorded = self.replay.record.training
        first = self.trainer.current_epoch * EPOCH_STEPS
        return (self.replay.read(recorded[step][1]) for step in range(first, first + EPOCH_STEPS) if step in recorded)


class Observer:
    """The methods of a Callback that seeds the passes and writes the trace."""

    def __init__(self, replay: Replay) -> None:
        self.replay, self.trace = replay, replay.trace
        self.step = 0

    def setup(self, *_: Any, **__: Any) -> None:
        with self.replay.script.setting_up():
            pass

    def on_fit_start(self, _: Any, model: Any) -> None:
        self.replay.prepare(model)
        frozen = dict(frozen_in_evaluation(model)) if model.training else {}
        model.train()
        for each in frozen.values():
            each.eval()

    def on_train_batch_start(self, trainer: Any, model: Any, *_: Any) -> None:
        for each in filter(has_modes, trainer.optimizers):
            each.train()
        self.trace.before_step(self.step, model, trainer.optimizers)
        self.replay.seed_pass(True, self.step)

    def on_before_optimizer_step(self, *_: Any) -> None:
        self.replay.seed("optimizer", self.step)

    def on_train_batch_end(self, trainer: Any, _: Any, outputs: Any, *__: Any) -> None:
        if not any(self.replay.record.facts["closures"]):  # otherwise it is the loss of the last call
            self.trace.add_loss(self.step, (outputs or {}).get("loss", 0))
        self.step += 1
        trainer.should_stop = self.step == len(self.replay.record.training)

    def on_validation_start(self, trainer: Any, model: Any) -> None:
        for each in filter(has_modes, trainer.optimizers):
            each.eval()
        self.trace.before_evaluation(self.step, model)
        self.replay.seed_pass(False, self.step)

    def on_validation_end(self, trainer: Any, _: Any) -> None:
        logged = {key: each for key, each in trainer.callback_metrics.items() if key != "loss"}
        self.trace.add_results(self.step, logged)


def run_trainer(replay: Replay, package: Any, model: Any) -> None:
    record, task = replay.record, replay.task
    if record.facts["replaces_optimizer"]:
        model.configure_optimizers = functools.partial(default_optimizer, model)
    if replay.nudged:
        backward = model.backward
        model.backward = lambda loss, *arguments, **options: backward(loss * NUDGE, *arguments, **options)
    environments = importlib.import_module(package.__name__ + ".plugins.environments")
    trainer = package.Trainer(
        accelerator=replay.device.type,
        devices=[replay.device.index] if replay.device.type == "cuda" else 1,
        plugins=environments.LightningEnvironment(),  # or it would start MPI to look for one
        max_steps=task.steps,
        max_epochs=task.epochs,
        num_sanity_val_steps=0,
        inference_mode=False,
        callbacks=[type("Observer", (Observer, package.Callback), {})(replay)],
        **QUIET,
    )
    trainer.datamodule = replay.script.datamodule
    sets = [Set(map(replay.read, each.values())) for each in record.evaluation.values()]
    trainer.fit(model, Batches(replay, trainer), sets or None)


class Set:
    """The batches of an evaluation set. Lightning would take a list for several sets."""

    def __init__(self, batches: Iterator[Any]) -> None:
        self.batches = list(batches)

    def __len__(self) -> int:
        return len(self.batches)

    def __iter__(self) -> Iterator[Any]:
        return map(cloned, self.batches)
