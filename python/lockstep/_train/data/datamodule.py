"""Takes the splits from a LightningDataModule, or from any other object that has
train_dataloader()."""

from __future__ import annotations

import weakref
from typing import Any

from torch import nn

from ..._base.library import LockstepError
from ..recipe.lightning_hooks import class_overrides, overrides
from ..recipe.script import Script


def is_datamodule(value: Any) -> bool:
    return callable(getattr(value, "train_dataloader", None))


def _has_own_loader(script: Script) -> bool:
    """Returns whether the file has a module class that defines train_dataloader()."""
    classes = [
        each
        for each in vars(script.module).values()
        if isinstance(each, type) and issubclass(each, nn.Module)
    ]
    return any(class_overrides(each, "train_dataloader") for each in classes)


def define_dataset(script: Script, has_files: bool) -> None:
    """Gives a file without dataset() one that returns its data module.

    The data module is the variable or function `datamodule`. If there is none, and no HDF5 files
    (`has_files`) or stream() either, it is a model that has train_dataloader().
    """
    given: Any = getattr(script.module, "datamodule", None)
    has_data = has_files or script.defines("stream")
    is_given = callable(given) or is_datamodule(given)
    if script.defines("dataset") or not (is_given or (not has_data and _has_own_loader(script))):
        return

    # The search for random number generators follows the closure of dataset(). It must find the
    # data module, but not the script, which leads to every object. A weak proxy hides it.
    hidden: Any = weakref.proxy(script)
    module = None

    def dataset(_: str) -> Any:
        nonlocal module
        if not is_given:
            module = hidden.datamodule or hidden.prebuilt
            if module is None:
                module = hidden.prebuilt = hidden.call_with_task("model")
            if not overrides(module, "train_dataloader"):
                raise LockstepError(
                    "the module that model() returns has no train_dataloader()",
                    "define dataset(split)",
                )
            return module
        is_instance = is_datamodule(given) and not isinstance(given, type)
        module = hidden.datamodule or (
            given if is_instance else hidden.call_with_task("datamodule")
        )
        return module

    vars(script.module)["dataset"] = dataset


def set_up(script: Script, module: Any) -> None:
    """Calls the data module's prepare_data() and setup(), and stores it in the script."""
    if script.prepares_data and overrides(module, "prepare_data"):
        module.prepare_data()
    if overrides(module, "setup"):
        module.setup("fit")
    script.datamodule = module


def loader_of(script: Script, module: Any, split: str, guessed: bool) -> Any:
    """Returns the data module's loader for a split, or None if it has none.

    If the config does not name the split (`guessed`), "test" gives None. The run then validates on
    val_dataloader(), as Trainer.fit() does.
    """
    if script.datamodule is None:
        set_up(script, module)
    module = script.datamodule
    stage = "val" if split in ("validation", "valid") else split
    if not overrides(module, f"{stage}_dataloader") or (guessed and stage == "test"):
        return None
    if stage in ("test", "predict") and overrides(module, "setup"):
        module.setup(stage)
    return getattr(module, f"{stage}_dataloader")()
