"""Writes the script that trains the module of a model file with Lightning's Trainer under
`lockstep run`."""

from __future__ import annotations

import inspect
import os
import shlex
import sys
from typing import Any

from .lightning_hooks import is_lightnings
from .script import Script

KEEP_TRAINER = "keep Lightning's Trainer and use `lockstep run`"
CHECKPOINTS = "fit-checkpoints"  # a common name could already hold another run's checkpoints


def _source_of(value: Any) -> str:
    """Returns Python source for a value, with dicts whose keys are readable as attributes."""
    if isinstance(value, dict):
        items = ", ".join(f"{key!r}: {_source_of(each)}" for key, each in value.items())
        return "AttributeDict({" + items + "})"
    return repr(value)


def _call(script: Script, name: str, *arguments: str) -> str:
    """Returns the source of a call of the model file's function, with `task` if the function takes
    it."""
    task = ["task"] if script.takes_task(name, len(arguments)) else []
    return f"net.{name}({', '.join([*arguments, *task])})"


def _data(script: Script, model: Any) -> list[str]:
    """Returns the source of the arguments of Trainer.fit() that follow the model."""
    given = getattr(script.module, "datamodule", None)
    if script.datamodule is not None and given is None and type(script.datamodule) is type(model):
        return []
    if script.datamodule is not None and given is not None:
        is_factory = inspect.isroutine(given) or isinstance(given, type)
        return ["datamodule=" + (_call(script, "datamodule") if is_factory else "net.datamodule")]
    if not (script.loaders and script.defines("dataset")):
        return ["..."]
    arguments = []
    for training, (split, loader, streamed) in sorted(script.loaders.items(), reverse=True):
        data = _call(script, "dataset", repr(split))
        options = ", shuffle=True" if training and not streamed else ""
        if script.defines("collate"):
            options += ", collate_fn=net.collate"
        arguments.append(
            data if loader is not None else f"torch.utils.data.DataLoader({data}, 32{options})"
        )
    return arguments


def _saver(package: str) -> str:
    """Returns the source of a ModelCheckpoint. From Lightning 2.5.3 on, it also saves at a stop."""
    name = "lightning.pytorch.callbacks" if package == "lightning" else f"{package}.callbacks"
    kind = getattr(sys.modules.get(name), "ModelCheckpoint", None)
    at_stop = kind is None or "save_on_exception" in inspect.signature(kind).parameters
    option = ", save_on_exception=True" if at_stop else ""
    return f'{name}.ModelCheckpoint("{CHECKPOINTS}"{option})'


def run_with_trainer(script: Script, model: Any) -> str:
    """Returns the hint for an unsupported feature: a complete script, and the command that starts
    it."""
    classes = filter(is_lightnings, type(model).__mro__)
    package = next((each.__module__.partition(".")[0] for each in classes), "lightning")
    task, data = script.task, _data(script, model)
    fit = f"trainer.fit({', '.join([_call(script, 'model'), *data])}, ckpt_path=checkpoint)"
    if data == ["..."]:
        fit += "  # pass your DataLoaders"
    fabric = "lightning.fabric" if package == "lightning" else "lightning_fabric"
    fields = {name: getattr(task, name) for name in ("args", "seed", "input", "target", "classes")}
    stem = script.path.stem
    lines = [
        f"import os, sys, torch, {package}",
        f"{package}.seed_everything({task.seed})",
        "import net" if stem == "net" else f"net = __import__({stem!r})",
        f"from {fabric}.utilities.data import AttributeDict",
        f"task = {_source_of(fields)}",
        'ranks, devices = int(os.environ["WORLD_SIZE"]), int(os.environ["LOCAL_WORLD_SIZE"])',
        f"saver = {_saver(package)}",
        f"trainer = {package}.Trainer(max_epochs={task.epochs or 10}, devices=devices, "
        "num_nodes=ranks // devices,",
        '                  strategy="ddp_find_unused_parameters_true", callbacks=[saver])',
        "checkpoint = sys.argv[1] if len(sys.argv) > 1 else None",
        fit,
    ]
    if "task)" not in fit:
        del lines[3:5]  # the definition of `task`, which no function takes
    path = os.path.relpath(script.path.with_name("fit.py"))
    command = (
        f"lockstep run -n 2 --checkpoints {CHECKPOINTS} --on-restart '{{checkpoint}}' "
        f"{shlex.quote(path)}"
    )
    closing = f"then start it with `{command}`; each rank takes whole batches of the DataLoader"
    return "\n".join(
        [f"to keep Lightning's Trainer, save this as {path}:", "", *lines, "", closing]
    )
