"""What a LightningModule finds in self.trainer and self.logger. Other attributes, and assignments,
are errors."""

from __future__ import annotations

import contextlib
import math
import os
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

import torch
from torch import nn

from ..._base.job import local_rank, rank, size
from ..._base.messages import note, warn_at_once
from ..._base.patching import replaced
from .lightning_script import run_with_trainer
from .script import Script


class Ignored:
    """Stands in for a logger, and accepts any chain of attributes and calls."""

    def __getattr__(self, name: str) -> Ignored:
        if name.startswith("__"):
            raise AttributeError(name)
        return self

    def __call__(self, *_: Any, **__: Any) -> Ignored:
        return self


class Placeholder(dict[str, Any]):
    """Replaces an optimizer, its parameter group and a scheduler before they exist. It counts
    changes."""

    def __init__(self) -> None:
        super().__init__(lr=math.nan, params=[])
        self.changes = 0
        self.param_groups, self.scheduler, self.optimizer = [self], self, self
        self.state: dict[Any, Any] = {}

    def __setitem__(self, key: str, value: Any) -> None:
        self.changes += 1

    def get_last_lr(self) -> list[float]:
        return [math.nan]

    def step(self, *_: Any, **__: Any) -> None:
        self.changes += 1

    add_param_group = load_state_dict = train = eval = step


class CallbackMetrics(dict[str, torch.Tensor]):
    """Replaces trainer.callback_metrics. A value that does not exist yet is NaN, because by default
    Lockstep evaluates only at the end of a run."""

    def __init__(self, trainer: Trainer) -> None:
        super().__init__(
            {name: torch.as_tensor(each) for name, each in trainer.script.logged.results().items()}
        )
        self.trainer = trainer
        if trainer.stand_in is not None:
            self.update(
                {name: torch.tensor(trainer.stand_in) for name in trainer.script.logged.names}
            )

    def __missing__(self, name: str) -> torch.Tensor:
        script, stand_in = self.trainer.script, self.trainer.stand_in
        in_training = self.trainer.training and not script.hooks.rehearsing and script.task.step > 0
        if in_training and script.logged.awaits_evaluation(name):
            warn_at_once(
                f"self.trainer.callback_metrics has no '{name}' before an evaluation: set "
                "eval.every_epochs=1"
            )
        return torch.tensor(math.nan if stand_in is None else stand_in)

    def get(self, name: str, default: Any = None) -> Any:
        value = self[name]
        return value if name in self or self.trainer.stand_in is not None else default


class LoaderView:
    """Replaces trainer.train_dataloader. It offers only the parts whose changes Lockstep can
    follow."""

    def __init__(self, trainer: Trainer, loader: Any) -> None:
        vars(self).update(
            trainer=trainer, loader=loader, dataset=loader.dataset, batch_size=loader.batch_size
        )

    def __len__(self) -> int:
        return len(self.loader)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return self.trainer.unavailable(f"train_dataloader.{name}")


class Trainer:
    """Replaces Lightning's Trainer. docs/reference/lightning.md lists its attributes."""

    logger = checkpoint_callback = Ignored()
    progress_bar_callback = gradient_clip_val = gradient_clip_algorithm = None
    loggers: tuple[Any, ...] = ()
    sanity_checking = testing = predicting = fast_dev_run = should_stop = False
    accumulate_grad_batches = 1  # a step of Lockstep is always an optimizer step
    limit_train_batches = limit_val_batches = 1.0

    # The following attributes are Lockstep's own. It assigns them with set().
    script: Script
    model: nn.Module
    placeholder: Placeholder
    optimizers: list[Any]
    lr_scheduler_configs: list[Any]
    callbacks: list[Any]
    # This replaces the task's step and epoch inside a hook that follows the step.
    progress: SimpleNamespace | None = None
    one_device = False
    read_metrics = False
    # If this is set, it replaces every logged value, to test whether a result depends on one.
    stand_in: float | None = None

    def __init__(self, script: Script, model: nn.Module) -> None:
        early = Placeholder()
        self.set(
            script=script,
            datamodule=script.datamodule,
            model=model,
            lightning_module=model,
            callbacks=[],
        )
        self.set(placeholder=early, optimizers=[early], lr_scheduler_configs=[early])

    def set(self, **values: Any) -> None:
        """Assigns attributes for Lockstep. Ordinary assignments, which the module makes, are
        rejected."""
        vars(self).update(values)

    def __setattr__(self, name: str, value: Any) -> None:
        if not (hasattr(Trainer, name) and getattr(self, name) == value):
            raise self.script.hooks.rejection(f"setting self.trainer.{name} is not supported")

    def remedy(self) -> str:
        return run_with_trainer(self.script, self.model)

    def unavailable(self, name: str) -> Any:
        raise self.script.hooks.rejection(f"self.trainer.{name} is not available")

    @contextlib.contextmanager
    def after(self, steps: int, epoch_ended: bool = False) -> Iterator[None]:
        """Inside the block, global_step and current_epoch are those of a hook after `steps` steps.

        Lightning counts a step before the hooks that follow it, but an epoch only after them.
        """
        epoch = max(steps - 1, 0) // (self.script.task.steps_per_epoch or 1)
        if epoch_ended:
            epoch += 1
        self.set(progress=SimpleNamespace(step=steps, epoch=epoch))
        try:
            yield
        finally:
            self.set(progress=None)

    def lending(self, owner: Any) -> contextlib.AbstractContextManager[None]:
        """Returns a context in which a data module has this trainer.

        It has none while it creates its loaders, because they must be those of a single process.
        """
        if isinstance(owner, nn.Module):
            return contextlib.nullcontext()
        return replaced(owner, "trainer", self)

    def signature(self) -> str:
        """Returns a text that changes with the optimizers' hyperparameters and the schedulers'
        progress."""
        groups = [group for each in self.optimizers for group in each.param_groups]
        values = [{**group, "params": len(group["params"])} for group in groups]
        epochs = [getattr(each.scheduler, "last_epoch", 0) for each in self.lr_scheduler_configs]
        return repr((values, epochs, self.placeholder.changes))

    def print(self, *arguments: Any, **options: Any) -> None:
        if rank() == 0:
            print(*arguments, **options)

    def save_checkpoint(self, path: Any, *_: Any, **__: Any) -> None:
        if not self.script.hooks.rehearsing:
            warn_at_once(
                "self.trainer.save_checkpoint() writes no file: the checkpoints are in the run "
                "directory"
            )

    def _devices(self) -> int:
        """Returns num_devices: the number of ranks, or 1 while `one_device` is set."""
        if self.one_device and size() > 1:
            note(
                "configure_optimizers() sees one device, because each batch of train_dataloader() "
                "is a global batch"
            )
        return 1 if self.one_device else size()

    def _metrics(self) -> CallbackMetrics:
        """Returns callback_metrics, and records that the module has read them."""
        self.set(read_metrics=True)
        return CallbackMetrics(self)

    def _loader(self) -> LoaderView:
        loader = self.script.loaders.get(True, ("", None))[1]
        return self.unavailable("train_dataloader") if loader is None else LoaderView(self, loader)

    def _epoch(self) -> int:
        task = self.script.task
        if self.progress or self.model.training:
            return int((self.progress or task).epoch)
        # Validation belongs to the epoch of the step before it.
        return max(task.step - 1, 0) // (task.steps_per_epoch or 1)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or name == "script":
            raise AttributeError(name)
        task, training = self.script.task, self.model.training
        values: dict[str, Callable[[], Any]] = {
            "global_step": lambda: (self.progress or task).step,
            "current_epoch": self._epoch,
            "max_steps": lambda: task.steps,
            "estimated_stepping_batches": lambda: task.steps,
            "max_epochs": lambda: task.epochs,
            "num_training_batches": lambda: task.steps_per_epoch,
            "is_last_batch": lambda: (task.step + 1) % (task.steps_per_epoch or 1) == 0,
            "training": lambda: training,
            **dict.fromkeys(["validating", "evaluating"], lambda: not training),
            "global_rank": rank,
            "local_rank": local_rank,
            "is_global_zero": lambda: rank() == 0,
            **dict.fromkeys(["world_size", "num_devices"], self._devices),
            "num_nodes": lambda: 1,  # so that num_nodes * num_devices is the number of ranks
            **dict.fromkeys(
                ["callback_metrics", "logged_metrics", "progress_bar_metrics"], self._metrics
            ),
            "train_dataloader": self._loader,
            **dict.fromkeys(["log_dir", "default_root_dir"], os.getcwd),
        }
        return values[name]() if name in values else self.unavailable(name)
