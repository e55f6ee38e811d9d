"""What a LightningModule finds in self.trainer and self.logger."""

from __future__ import annotations

import math
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from torch import nn

from ..._base.job import local_rank, rank, size
from ..._base.library import LockstepError
from .script import Script

PLACES = {"global_rank": rank, "local_rank": local_rank, "world_size": size}
KEEP_TRAINER = "keep Lightning's Trainer and use `lockstep run`"
RUN_WITH_TRAINER = f"""{KEEP_TRAINER} with a script like this, where net.py is your file:
    import os, lightning, net
    trainer = lightning.Trainer(max_epochs=10, devices=int(os.environ["LOCAL_WORLD_SIZE"]))
    trainer.fit(net.model(None), datamodule=net.datamodule())  # or pass a DataLoader"""


class Ignored:
    """Stands in for a logger, and accepts any chain of attributes and calls."""

    def __getattr__(self, name: str) -> Ignored:
        if name.startswith("__"):
            raise AttributeError(name)
        return self

    def __call__(self, *_: Any, **__: Any) -> Ignored:
        return self


class Trainer:
    """What a module commonly reads from self.trainer."""

    logger = Ignored()
    progress_bar_callback = None
    loggers: tuple[Any, ...] = ()
    sanity_checking = False
    accumulate_grad_batches = 1  # a step of Lockstep is always an optimizer step

    def __init__(self, script: Script, model: nn.Module) -> None:
        self.task = script.task
        self.datamodule = script.datamodule
        self.model = model
        # Modules log the learning rate, also in the trial passes, which precede the optimizer.
        self.optimizers: list[Any] = [SimpleNamespace(param_groups=[{"lr": math.nan}])]
        scheduler = SimpleNamespace(get_last_lr=lambda: [math.nan])
        self.lr_scheduler_configs: list[Any] = [SimpleNamespace(scheduler=scheduler)]

    def adopt(self, optimizers: list[Any], schedulers: list[Any]) -> None:
        self.optimizers, self.lr_scheduler_configs = optimizers, schedulers
        for each in schedulers:
            each.counts_batches = True

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or name == "task":
            raise AttributeError(name)
        task, training = self.task, self.model.training
        values: dict[str, Callable[[], Any]] = {
            "global_step": lambda: task.step,
            # Validation belongs to the epoch of the step before it.
            "current_epoch": lambda: task.epoch if training else max(task.step - 1, 0) // (task.steps_per_epoch or 1),
            "max_steps": lambda: task.steps,
            "estimated_stepping_batches": lambda: task.steps,
            "max_epochs": lambda: task.epochs,
            "num_training_batches": lambda: task.steps_per_epoch,
            "training": lambda: training,
            "validating": lambda: not training,
            **PLACES,
        }
        if name in values:
            return values[name]()
        if name == "is_global_zero":
            return rank() == 0
        raise LockstepError(f"self.trainer.{name} is not available", f"do without it, or {KEEP_TRAINER}")
