"""Trains a LightningModule with Lightning's own Trainer on one device."""

from __future__ import annotations

import functools
import importlib
import sys
from collections.abc import Callable, Iterator
from typing import Any

import torch

from . import loop, noise
from .plain import Run

QUIET = dict.fromkeys(
    ["logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary"], False
)


def lightning_package(run: Run) -> Any:
    """Returns the Lightning package of the model, or None unless it is a LightningModule whose
    training_step() the file uses."""
    for name in "lightning.pytorch", "pytorch_lightning":
        package = sys.modules.get(name)
        if package and run.has_step and isinstance(run.module, package.LightningModule):
            return package
    return None


class Batches:
    """A data loader that gives the reference's batches to the Trainer.

    It forwards some attributes of `given`, the user's DataLoader, because hooks may read them.
    """

    def __init__(self, given: Any, batches: Callable[[], Iterator[Any]], length: int) -> None:
        self.given, self.batches, self.length = given, batches, length
        self.dataset = given.dataset if isinstance(given, torch.utils.data.DataLoader) else given

    def __getattr__(self, name: str) -> Any:
        if name not in ("sampler", "batch_sampler", "batch_size", "collate_fn", "drop_last"):
            raise AttributeError(name)
        return getattr(self.given, name)

    def __len__(self) -> int:
        return self.length

    def __iter__(self) -> Iterator[Any]:
        noise.fix(None)
        # As a generator, this reads the first batch only after the hooks at the start of the epoch.
        yield from self.batches()


class Observer:
    """The hooks that seed the generators and write the trace. fit() makes a Lightning Callback of
    them."""

    def __init__(self, run: Run) -> None:
        self.run, self.task, self.trace = run, run.task, run.trace
        self.validation_names: set[str] = set()

    def setup(self, *_: Any, **__: Any) -> None:
        self.run.file.seed()

    def on_fit_start(self, _: Any, model: Any) -> None:
        loop.set_mode(True, model, loop.frozen_in_evaluation(model), [])

    def on_train_epoch_start(self, *_: Any) -> None:
        noise.fix(None)
        self.run.conditions.seed_pass(self.run.model, "epoch", self.task.step)

    def on_train_epoch_end(self, *_: Any) -> None:
        noise.fix(None)
        self.run.conditions.seed_pass(self.run.model, "on_train_epoch_end", self.task.step)

    def on_before_backward(self, _: Any, __: Any, loss: Any) -> None:
        self.trace.add_loss(self.task.step, loss)

    def on_before_optimizer_step(self, *_: Any) -> None:
        self.run.conditions.seed_pass(self.run.model, "optimizer", self.task.step)

    def on_train_batch_end(self, trainer: Any, *_: Any) -> None:
        self.task.step += 1
        if self.task.step == self.run.taken:
            trainer.should_stop = True

    def on_validation_start(self, trainer: Any, _: Any) -> None:
        loop.set_optimizer_mode(False, trainer.optimizers)

    def on_validation_end(self, trainer: Any, _: Any) -> None:
        """Records the values that the module has logged in a scheduled evaluation."""
        interval = self.run.every or self.task.steps
        if self.task.step % interval and self.task.step != self.task.steps:
            return  # the Trainer also validates when it is stopped
        results = {}
        for key, value in trainer.callback_metrics.items():
            name, separator, number = key.partition("/dataloader_idx_")
            if {name, name.removesuffix("_epoch")} & self.validation_names:
                # Lockstep reserves these two names, and renames a module's values likewise.
                name = f"val_{name}" if name in ("loss", "samples") else name
                results[name + separator + number] = value
        self.trace.add_results(self.task.step, results)


def _adapt(run: Run, observer: Observer) -> None:
    """Makes the module use the model file's optimizer() and metrics(), and tell `observer` what it
    logs in validation."""
    model = run.module

    def configure_optimizers() -> Any:
        run.prepare()
        if not (run.plan.adam or run.file.function("optimizer")):
            run.file.seed()
            return type(model).configure_optimizers(model)
        optimizers, schedulers = run.make_optimizers()
        keys = "scheduler", "interval", "frequency", "monitor"
        return optimizers, [
            {key: value for key in keys if (value := getattr(each, key))} for each in schedulers
        ]

    def validation_step(batch: Any, batch_idx: int, dataloader_idx: int = 0) -> None:
        run.task.evaluation_set = dataloader_idx
        if dataloader_idx == 0:
            model.log_dict(
                loop.results_of(run.metrics(model, batch)), batch_size=1, add_dataloader_idx=False
            )

    def log(name: str, *arguments: Any, **options: Any) -> None:
        if model.trainer.validating and options.get("on_epoch") is not False:
            observer.validation_names.add(name)
        type(model).log(model, name, *arguments, **options)

    model.configure_optimizers, model.log = configure_optimizers, log
    if run.file.function("metrics"):
        model.validation_step = validation_step


def _loaders(run: Run, trainer: Any) -> tuple[Batches, Any]:
    """Returns the training loader, and the validation loader or a list of them."""

    def epoch() -> Iterator[Any]:
        for batch in run.source.training.epoch(trainer.current_epoch):
            run.optimizers = trainer.optimizers
            run.schedulers = [each.scheduler for each in trainer.lr_scheduler_configs]
            loop.set_optimizer_mode(True, trainer.optimizers)
            run.trace.add_batch(run.task.step, batch)
            run.begin_pass(training=True)
            yield batch
            noise.fix(None)

    def evaluation(split: Any) -> Iterator[Any]:
        for batch, _ in split.batches(size):
            run.begin_pass(training=False)
            yield batch

    size = 0 if run.file.function("metrics") else None
    sets = [
        Batches(each.given, functools.partial(evaluation, each), sum(1 for _ in each.batches(size)))
        for each in run.source.sets.values()
    ]
    training = Batches(run.source.training.given, epoch, run.task.steps_per_epoch)
    return training, sets[0] if len(sets) == 1 else sets


def fit(run: Run, package: Any) -> None:
    """Trains the run's module with the Trainer of `package`, and fills in `run.trace`."""
    plan, task, device = run.plan, run.task, torch.device(run.plan.device)
    observer = type("Observer", (Observer, package.Callback), {})(run)
    _adapt(run, observer)
    per_epoch = run.every in (0, task.steps_per_epoch)
    environments = importlib.import_module(package.__name__ + ".plugins.environments")
    trainer = package.Trainer(
        accelerator=device.type,
        devices=[device.index] if device.type == "cuda" else 1,
        # Without an explicit environment, the Trainer would start MPI to look for a cluster.
        plugins=environments.LightningEnvironment(),
        max_steps=task.steps,
        max_epochs=task.epochs,
        val_check_interval=1.0 if per_epoch else run.every,
        check_val_every_n_epoch=1 if per_epoch else None,
        gradient_clip_val=plan.clip_norm or None,
        num_sanity_val_steps=0,
        inference_mode=False,
        callbacks=[observer],
        **QUIET,
    )
    training, sets = _loaders(run, trainer)
    owner = run.source.module
    if owner is not run.module and not isinstance(owner, package.LightningDataModule):
        trainer.fit(run.module, training, sets or None)
        return
    # Source has already called prepare_data() and setup() before model(), so the Trainer must not.
    vars(owner).update(train_dataloader=lambda: training, val_dataloader=lambda: sets)
    vars(owner).update(prepare_data=lambda: None, setup=lambda stage: None)
    trainer.fit(run.module, datamodule=None if owner is run.module else owner)
