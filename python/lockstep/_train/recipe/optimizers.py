"""Calls the model file's optimizer(), in training and for the weights that a schedule-free
optimizer evaluates."""

from __future__ import annotations

import ctypes
import functools
import inspect
import io
from typing import Any

import torch
from torch import nn

from ..._base.library import CHECKPOINT, LockstepError
from ..._base.messages import warn
from ..schedule import Scheduler, unpack
from ..state.optimizer_objects import OptimizerObjects
from ..state.variables import on_own_device
from .script import Script

SAVED_KIND = "own_optimizer"  # kOpaqueOptimizer in trainer/optim/optimizer.h


def is_selected(script: Script, named: bool, saved_kind: str) -> bool:
    """Returns whether the model file's optimizer() is used. `named` means that the config selects
    or configures one of Lockstep's optimizers."""
    function = getattr(script.module, "optimizer", None)
    defined = script.defines("optimizer") and takes_model(function)
    if saved_kind == SAVED_KIND and (named or not defined):
        hint = "resume with optimizer() in the file and no optimizer in the config, "
        hint += "or start a new run with init.weights"
        raise LockstepError(
            "the checkpoint holds the state of the file's optimizer", hint, CHECKPOINT
        )
    if not defined:
        if script.defines("optimizer"):
            warn("optimizer() is not used, because its parameters are not (model) or (model, task)")
        return False
    if named or saved_kind not in ("", SAVED_KIND):
        reason = "the config names an optimizer; remove that setting to use it"
        reason = "the run was started with one of Lockstep's optimizers" if saved_kind else reason
        warn(f"{getattr(function, '__name__', 'optimizer')}() is not used, because {reason}")
        return False
    return True


def takes_model(function: Any) -> bool:
    """Returns whether the function's required parameters are (model) or (model, task), by any first
    name."""
    required = [
        each.name
        for each in inspect.signature(function).parameters.values()
        if each.default is each.empty and each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)
    ]
    return len(required) == 1 or required[1:] == ["task"]


def call_file(script: Script, model: nn.Module) -> tuple[list[Any], list[Scheduler]]:
    """Calls the model file's optimizer() and scheduler(), and returns the optimizers and
    schedulers."""
    function = script.module.optimizer
    wants_parameters = next(iter(inspect.signature(function).parameters)) in (
        "params",
        "parameters",
    )
    made = script.call_with_task("optimizer", model.parameters() if wants_parameters else model)
    optimizers, schedulers = unpack(made, getattr(function, "default_interval", "step"))
    for each in schedulers:
        each.counts_batches = hasattr(function, "stands_for")
    if script.defines("scheduler") and not schedulers and takes_model(script.module.scheduler):
        optimizers, schedulers = unpack(
            [[each, script.call_with_task("scheduler", each)] for each in optimizers], "step"
        )
    if adapter := script.hooks.adapter:
        adapter.trainer.set(optimizers=optimizers, lr_scheduler_configs=schedulers)
    for each in schedulers if script.hooks.has("lr_scheduler_step") else ():
        each.is_timm, each.hook = False, functools.partial(_step_scheduler, script, each.scheduler)
    return optimizers, schedulers


def _step_scheduler(script: Script, scheduler: Any, step: int, metric: float | None) -> None:
    """Steps a scheduler through the module's lr_scheduler_step(), after `step` completed steps."""
    with script.hooks.adapter.trainer.after(step):
        script.hooks.call("lr_scheduler_step", scheduler, metric)


def has_modes(optimizer: Any) -> bool:
    """Returns whether the optimizer has eval() and train(), with which a schedule-free one swaps
    the weights."""
    return all(callable(getattr(optimizer, name, None)) for name in ("train", "eval"))


def layout_of(optimizers: list[Any], model: nn.Module) -> list[tuple[str, list[list[str]]]]:
    """Returns each optimizer's class and the parameter names of its groups.

    A state dict identifies parameters only by their position, so a resume must have the same
    layout.
    """
    names = {each: name for name, each in model.named_parameters()}
    return [
        (
            type(each).__name__,
            [[names.get(one, "") for one in group["params"]] for group in each.param_groups],
        )
        for each in optimizers
    ]


def read_state(address: int, size: int, map_location: Any) -> Any:
    """Unpickles the optimizers' state from memory.

    It allows any object, because optimizers may keep one, and using a run directory runs its code
    anyway.
    """
    file = io.BytesIO((ctypes.c_char * size).from_address(address))
    return torch.load(file, map_location=map_location, weights_only=False)


def match_layout(optimizers: list[Any], model: nn.Module, saved: Any) -> None:
    """Adds the groups that add_param_group() added during training, and rejects any other
    difference."""
    parameters = dict(model.named_parameters())
    for each, (_, groups), added in zip(optimizers, saved["layout"], saved.get("added_groups", ())):
        if added and len(each.param_groups) + added == len(groups):
            for names in groups[-added:]:
                each.add_param_group(
                    {"params": [parameters[name] for name in names if name in parameters]}
                )
    if saved["layout"] != layout_of(optimizers, model):
        message = "optimizer() returns other optimizers or parameter groups than the checkpoint has"
        raise LockstepError(
            message, "restore them, or start a new run with init.weights", CHECKPOINT
        )


def load_states(optimizers: list[Any], objects: OptimizerObjects, saved: Any) -> None:
    for each, state in zip(optimizers, saved["optimizers"]):
        each.load_state_dict(state)
    for each, numbers in zip(optimizers, saved.get("numbers", ())):  # release 0.4 saved "numbers"
        vars(each).update(numbers)
    if "objects" in saved:
        objects.load(saved["objects"])


def apply_evaluation_mode(script: Script, model: nn.Module, address: int, size: int) -> None:
    """Replaces the model's training weights with those that the optimizer's eval() gives.

    `address` and `size` locate the optimizer state of the same checkpoint.
    """
    on_gpu = any(each.is_cuda for each in model.parameters())
    saved = read_state(address, size, on_own_device if on_gpu else "cpu")
    optimizers, _ = call_file(script, model)
    objects = OptimizerObjects(optimizers, model)
    match_layout(optimizers, model, saved)
    for each in filter(has_modes, optimizers):
        each.train()
    load_states(optimizers, objects, saved)
    for each in filter(has_modes, optimizers):
        each.eval()
