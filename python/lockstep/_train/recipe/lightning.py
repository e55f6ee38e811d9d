"""Takes the recipe from the methods of a LightningModule, where the user's file has no function for it.

Any module with a training_step() counts as one, so Lightning itself is not imported.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

import torch
from torch import nn

from ..._base.collectives import gather_with_gradient
from ..._base.job import job, local_rank, rank, size
from ..._base.library import LockstepError
from ..._base.messages import finding, listing
from ..._base.torch_private import original_module
from ..task import Task
from .script import Script
from .unused_hooks import names_used_in

PLACES = {"global_rank": rank, "local_rank": local_rank, "world_size": size}
SET_UP = {"setup": ("fit",), "configure_model": ()}
VALIDATION = ("on_validation_epoch_start", "validation_step", "on_validation_epoch_end")
OTHER_HOOKS = (
    "backward",
    "optimizer_step",
    "optimizer_zero_grad",
    "lr_scheduler_step",
    "configure_callbacks",
    "configure_gradient_clipping",
    "transfer_batch_to_device",
    "train_dataloader",
    "val_dataloader",
)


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
    datamodule = progress_bar_callback = None
    loggers: tuple[Any, ...] = ()
    sanity_checking = False
    accumulate_grad_batches = 1  # a step of Lockstep is always an optimizer step

    def __init__(self, task: Task, model: nn.Module) -> None:
        self.task = task
        self.model = model
        # Modules log the learning rate, also in the trial passes, which precede the optimizer.
        self.optimizers: list[Any] = [SimpleNamespace(param_groups=[{"lr": math.nan}])]
        scheduler = SimpleNamespace(get_last_lr=lambda: [math.nan])
        self.lr_scheduler_configs: list[Any] = [SimpleNamespace(scheduler=scheduler)]

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or name == "task":
            raise AttributeError(name)
        task = self.task
        values = {
            "global_step": task.step,
            "current_epoch": task.epoch,
            "max_steps": task.steps,
            "estimated_stepping_batches": task.steps,
            "max_epochs": task.epochs,
            "num_training_batches": task.steps_per_epoch,
            "training": self.model.training,
            "validating": not self.model.training,
        }
        if name in values:
            return values[name]
        if name in PLACES:
            return PLACES[name]()
        if name == "is_global_zero":
            return rank() == 0
        raise LockstepError(f"self.trainer.{name} is not available", "Lockstep replaces Lightning's Trainer")


def overrides(model: nn.Module, name: str) -> bool:
    """Whether the user's classes define the method, rather than Lightning's or PyTorch's."""
    owner = next((each for each in type(model).__mro__ if name in vars(each)), nn.Module)
    library = owner.__module__.partition(".")[0] in ("torch", "lightning", "pytorch_lightning", "lightning_fabric")
    return not library and inspect.isfunction(vars(owner)[name])


class Adapter:
    """Gives a LightningModule the trainer and the log() that it expects, and calls its steps."""

    def __init__(self, script: Script, model: Any) -> None:
        self.model = model
        self.trainer = Trainer(script.task, model)
        self.logged: dict[str, Any] = {}
        if hasattr(type(model), "trainer"):
            model._trainer = self.trainer
            model.log, model.log_dict = self.log, self.log_dict
            model.optimizers = lambda *_, **__: self.trainer.optimizers[0]
            model.all_gather = self.all_gather
            with script.setting_up():
                for name, arguments in SET_UP.items():
                    if overrides(model, name):
                        getattr(model, name)(*arguments)

    def log(self, name: str, value: Any, *_: Any, **__: Any) -> None:
        if not self.model.training:
            self.logged[name] = value

    def log_dict(self, values: Mapping[str, Any], *_: Any, **__: Any) -> None:
        for name, value in values.items():
            self.log(name, value)

    def all_gather(self, data: torch.Tensor, group: Any = None, sync_grads: bool = False) -> torch.Tensor:
        gathered = gather_with_gradient(data[None] if sync_grads else data[None].detach(), job())
        return gathered if size() > 1 else gathered[0]

    def step(self, name: str, batch: Any) -> Any:
        method = getattr(self.model, name)
        index = self.trainer.task.step % (self.trainer.task.steps_per_epoch or 1) if self.model.training else 0
        result = method(batch, index) if len(inspect.signature(method).parameters) > 1 else method(batch)
        return result.get("loss") if isinstance(result, Mapping) else result

    def loss(self, batch: Any) -> Any:
        """Validation batches may have another structure, such as one view per image instead of two."""
        try:
            return self.step("training_step", batch)
        except Exception:
            validates = not self.model.training and overrides(self.model, "validation_step")
            losses = [each for name, each in self.validate(batch).items() if "loss" in name] if validates else []
            if not losses:
                raise
            return torch.as_tensor(losses[0])

    def validate(self, batch: Any) -> dict[str, Any]:
        """Treats the batch as a whole validation epoch. metrics/evaluation.py finds out which values are means."""
        self.logged = {}
        for name in VALIDATION:
            if name == "validation_step":
                returned = self.step(name, batch)
            elif overrides(self.model, name):
                getattr(self.model, name)()
        logged = {f"val_{name}" if name in ("loss", "samples") else name: each for name, each in self.logged.items()}
        if isinstance(returned, torch.Tensor) and returned.numel() == 1 and not any("loss" in each for each in logged):
            logged["val_loss"] = returned
        return logged


def adopt(script: Script, module: nn.Module) -> None:
    """Adds loss(), metrics() and optimizer() to the user's file, and warns of the hooks that remain unused."""
    model: Any = original_module(module)
    if not (overrides(model, "training_step") or overrides(model, "configure_optimizers")):
        return
    adapter = Adapter(script, model)
    used = {*SET_UP}

    def loss(_: nn.Module, batch: Any) -> Any:
        return adapter.loss(batch)

    def metrics(_: nn.Module, batch: Any) -> dict[str, Any]:
        return adapter.validate(batch)

    def configure_optimizers(_: nn.Module) -> Any:
        return model.configure_optimizers()

    vars(loss)["stands_for"] = "training_step"
    vars(configure_optimizers).update(default_interval="epoch", trainer=adapter.trainer)
    functions = {"training_step": ("loss", loss), "validation_step": ("metrics", metrics)}
    if overrides(model, "configure_optimizers") and takes_no_arguments(model.configure_optimizers):
        functions["configure_optimizers"] = "optimizer", configure_optimizers  # type: ignore[assignment]
    if overrides(model, "training_step") and not script.defines("loss"):
        if not getattr(model, "automatic_optimization", True):
            hint = "define loss() and optimizer() in the file, or write your own loop (docs/guides/own-loop.md)"
            raise LockstepError("training_step() with manual optimization is not supported", hint)
    for method, (name, function) in functions.items():
        if overrides(model, method) and not script.defines(name):
            setattr(script.module, name, function)
            used.update(VALIDATION if name == "metrics" else [method])
    used.update(name[1:] for name in names_used_in(script) if name.startswith("."))
    if script.defines("optimizer"):
        used.add("configure_optimizers")
    events = (name for name in dir(type(model)) if name.startswith("on_"))
    hooks = [name for name in events if "test" not in name and "predict" not in name]
    hooks += ["training_step", "validation_step", "configure_optimizers", *OTHER_HOOKS]
    if unused := [name + "()" for name in hooks if name not in used and overrides(model, name)]:
        hint = "put what affects training into loss(), metrics() or optimizer()"
        finding("hooks", "warning", f"Lockstep does not call {listing(unused)} of {type(model).__name__}: {hint}")


def takes_no_arguments(function: Any) -> bool:
    try:
        inspect.signature(function).bind()
    except TypeError:
        return False
    return True
