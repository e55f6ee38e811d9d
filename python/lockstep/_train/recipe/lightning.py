"""Takes the recipe from the methods of a LightningModule, where the user's file has no function for
it.

Any module with a training_step() counts as one, so Lightning itself is not imported.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Sequence
from typing import Any

from torch import nn

from ..._base.job import job, local_rank, size
from ..._base.library import LockstepError
from ..._base.messages import listing, note
from ..._base.torch_private import original_module
from . import lightning_hooks as known
from .lightning_adapter import Adapter
from .lightning_hooks import TRANSFER, is_lightnings, overridden_hooks, overrides
from .script import Script
from .trials import Trials
from .unused_hooks import names_used_in

# These callbacks of Lightning change neither the weights nor the metrics, and Lockstep does their
# work itself.
REPORTING_CALLBACKS = (
    "Checkpoint",
    "ProgressBar",
    "ModelSummary",
    "LearningRateMonitor",
    "DeviceStatsMonitor",
)


def adopt(script: Script, module: nn.Module) -> None:
    """If the module is a LightningModule, adds loss(), metrics() and optimizer() to the user's
    file, fills script.hooks, and calls the setup hooks."""
    model: Any = original_module(module)
    hooks = script.hooks = known.Hooks()
    if overrides(model, "training_step") or overrides(model, "configure_optimizers"):
        hooks.adapter, hooks.closed = Adapter(script, model), Trials(script).closed_hooks
        _define_functions(script, hooks.adapter)
        _collect_hooks(script, model)
        _set_up(script, model)
    if hooks.has(*TRANSFER):
        return
    if unused := [name + "()" for name in TRANSFER if overrides(script.datamodule, name)]:
        problem = f"Lockstep does not call {listing(unused)} of {type(script.datamodule).__name__}"
        raise LockstepError(
            f"{problem} without a training_step()", "do that in the collate_fn or in loss()"
        )


def _stands_for(script: Script, name: str) -> bool:
    """Returns whether the model file's function `name` is a wrapper of a LightningModule's
    method."""
    return hasattr(getattr(script.module, name, None), "stands_for")


def _define_functions(script: Script, adapter: Adapter) -> None:
    """Adds wrappers of the module's methods to the file, for each function that the file lacks."""
    model, trainer = adapter.model, adapter.trainer

    def loss(_: nn.Module, batch: Any) -> Any:
        return adapter.loss(batch)

    def metrics(_: nn.Module, batch: Any) -> dict[str, Any]:
        return adapter.validate(batch)

    def configure_optimizers(_: nn.Module) -> Any:
        trainer.set(one_device=script.datamodule is not None)
        try:
            return model.configure_optimizers()
        finally:
            trainer.set(one_device=False)

    vars(configure_optimizers).update(default_interval="epoch")
    functions: dict[str, tuple[str, Any]] = {
        "training_step": ("loss", loss),
        "validation_step": ("metrics", metrics),
    }
    if overrides(model, "configure_optimizers") and takes_no_arguments(model.configure_optimizers):
        functions["configure_optimizers"] = "optimizer", configure_optimizers
    for method, (name, function) in functions.items():
        if overrides(model, method) and (not script.defines(name) or _stands_for(script, name)):
            function.stands_for = method
            setattr(script.module, name, function)
    if _stands_for(script, "loss") and not getattr(model, "automatic_optimization", True):
        raise script.hooks.rejection("training_step() with manual optimization is not supported")
    ends_epochs = _stands_for(script, "metrics") and overrides(model, "on_validation_epoch_end")
    if ends_epochs and len(script.evaluation_sets) > 1:
        problem = "on_validation_epoch_end() is not supported with several validation sets"
        raise script.hooks.rejection(f"{problem}: log in validation_step() instead")


def _callbacks(script: Script, model: Any) -> list[Any]:
    """Returns the user's own callbacks from configure_callbacks(), whose hooks Lockstep calls.

    Lightning's reporting callbacks are skipped with a note, and its other callbacks are rejected.
    """
    if not (script.hooks.closed and overrides(model, "configure_callbacks")):
        return []
    with script.setting_up():
        made = model.configure_callbacks() or []
    own = []
    for callback in made if isinstance(made, Sequence) else [made]:
        classes = filter(is_lightnings, type(callback).__mro__)
        bases = {each.__name__ for each in classes} - {"Callback"}
        name = type(callback).__name__
        if bases.intersection(REPORTING_CALLBACKS):
            note(f"the callback {name} is not run: Lockstep writes its own log and checkpoints")
        elif bases:
            problem = f"the callback {name} of configure_callbacks() is not supported"
            if "EarlyStopping" in bases:
                problem += "; Lockstep's own early stopping is train.patience"
            raise script.hooks.rejection(problem)
        else:
            own.append(callback)
    return own


def _collect_hooks(script: Script, model: Any) -> None:
    """Decides which of Lightning's hooks this run calls, and registers their overrides."""
    hooks = script.hooks
    called = set(known.CALLED if hooks.closed else known.CALLED_EARLIER)
    # The validation hooks are irrelevant unless validation_step() computes the metrics.
    ignored = set() if _stands_for(script, "metrics") else set(known.VALIDATION)
    if not _stands_for(script, "loss"):
        if not any(map(is_lightnings, type(model).__mro__)):
            return  # the methods of a plain module are not hooks, whatever their names
        # A file with its own loss() is assumed to call the methods that its source mentions.
        ignored |= {name[1:] for name in names_used_in(script) if name[0] == "."} - {*known.SET_UP}
        called -= {*TRANSFER, *known.PASS, *known.WITH_OPTIMIZER}
        if not hooks.closed:
            called -= set(known.EPOCH)
    hooks.adapter.trainer.set(callbacks=_callbacks(script, model))
    _register_overrides(script, model, called, ignored)


def _register_overrides(script: Script, model: Any, called: set[str], ignored: set[str]) -> None:
    """Sorts the hooks that the callbacks, the module and the data module override into
    script.hooks.called and script.hooks.uncalled. It leaves out the `ignored` names."""
    hooks, trainer = script.hooks, script.hooks.adapter.trainer
    has_data_module = script.datamodule is not None and type(script.datamodule) is not type(model)
    data = [script.datamodule] if has_data_module else []
    for owner in *trainer.callbacks, model, *data:
        for name in sorted(set(overridden_hooks(owner)) - ignored):
            method = getattr(owner, name)
            if owner in data and name in known.SET_UP:
                continue  # data/datamodule.py calls these hooks
            if name not in called:
                hooks.uncalled.append((owner, name))
            elif owner in data and name in TRANSFER:
                hooks.called[name] = [method]  # as in Lightning, it replaces the module's hook
            else:
                if owner in trainer.callbacks:
                    method = functools.partial(method, trainer, model)
                hooks.called.setdefault(name, []).append(method)


def _set_up(script: Script, model: Any) -> None:
    """Calls prepare_data() once per node, and then the other setup hooks. Collective in training.

    A module that is its own data module has already been prepared and set up with the data.
    """
    hooks = script.hooks
    if script.datamodule is model:
        for name in "prepare_data", "setup":
            hooks.called[name] = [
                each for each in hooks.called.get(name, ()) if each != getattr(model, name, None)
            ]
    if not hasattr(type(model), "trainer"):
        return
    with script.setting_up():
        if hooks.called.get("prepare_data"):
            if local_rank() == 0:
                hooks.call("prepare_data")
            if size() > 1:
                job().allgather_object(None)
    with script.setting_up():
        hooks.call("setup", "fit")
        hooks.call("configure_sharded_model")
        hooks.call("configure_model")


def takes_no_arguments(function: Any) -> bool:
    try:
        inspect.signature(function).bind()
    except TypeError:
        return False
    return True
