"""Loads a checkpoint or a state dict into a module."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import torch
from torch import nn

from ..._base import abi
from ..._base.library import CHECKPOINT, LockstepError, check, library
from ..._base.messages import listing, note, with_status
from ..._base.swallowed import swallowed
from ..._base.torch_private import EXTRA_STATE
from ..model import plain_name
from .buffers import SHARE
from .constants import FINGERPRINTS, changed, name_key
from .variables import BITS, GLOBAL, Variable, variables_of

PYTORCH_FORMATS = (".safetensors", ".pt", ".pth", ".bin", ".ckpt")
FINAL_CHANGES = "after-training.pt"  # in the run directory
SAME_MODEL = (
    "use the file, model.torch.args, run.seed and init.weights that the weights were trained with"
)


def is_description(name: str, value: Any) -> bool:
    """Returns whether an entry of a state dict is neither a tensor nor extra state, like the
    arguments of a constructor."""
    return not isinstance(value, torch.Tensor) and not name.endswith(EXTRA_STATE)


def flattened(saved: dict[Any, Any], path: str = "") -> dict[str, Any]:
    """Returns the entries of nested dicts, with their keys joined by dots. The dicts themselves are
    entries too."""
    entries = {}
    for key, value in saved.items():
        name = f"{path}{key}"
        entries[name] = value
        if isinstance(value, dict) and is_description(name, value):
            entries.update(flattened(value, name + "."))
    return entries


def read(path: str, prefix: str) -> dict[str, Any]:
    """Returns the entries of a weights file or a checkpoint, by name.

    It prefers PyTorch's own readers, which keep integers and extra state. The library reads all
    other formats.
    """
    if os.path.isfile(path) and path.endswith(".safetensors"):
        with swallowed(ImportError):  # the library explains what is wrong with the file
            from safetensors.torch import load_file

            return dict(load_file(path))
    elif os.path.isfile(path) and path.endswith(PYTORCH_FORMATS):
        with swallowed(AttributeError):  # the file holds no dict
            saved = torch.load(path, map_location="cpu", weights_only=True)
            everything = flattened(saved)
            scopes = [
                key
                for key in ("state_dict", "model_state_dict", "model")
                if isinstance(saved.get(key), dict)
            ]
            selected = prefix and any(name.startswith(prefix) for name in everything)
            return everything if selected or not scopes else flattened(saved[scopes[0]])
    tensors = {}

    def visit(_: int, tensor: Any) -> None:
        tensors[tensor.contents.name.decode()] = tensor.contents.view().clone()

    check(
        library().lockstep_read_weights(os.fsencode(path), abi.OnTensor(with_status(visit)), None)
    )
    return tensors | final_changes(Path(path).resolve())


def final_changes(path: Path) -> dict[str, torch.Tensor]:
    """Returns the tensors that Lightning's hooks have changed after a run's last checkpoint, if
    `path` is that checkpoint or its run directory."""
    for run, checkpoint in (path, path / "checkpoints/latest"), (path.parent.parent, path):
        if (run / FINAL_CHANGES).is_file() and (checkpoint / "manifest.json").is_file():
            saved = torch.load(run / FINAL_CHANGES, map_location="cpu", weights_only=True)
            if saved["step"] == json.loads((checkpoint / "manifest.json").read_text())["step"]:
                note(
                    f"applying {run / FINAL_CHANGES}, which has what hooks have changed after the "
                    "last checkpoint"
                )
                return dict(saved["tensors"])
    return {}


def load(model: nn.Module, path: str, mismatch: str = "refuse", prefix: str = "") -> None:
    """Loads the weights at `path` into the model, and raises if too many of them do not match.

    `mismatch` and `prefix` are the settings init.mismatch and init.prefix.
    """
    prefix = prefix and prefix.removesuffix(".") + "."
    saved = {
        plain_name(name).replace("%2F", "/"): value for name, value in read(path, prefix).items()
    }
    # The globals of the file that a checkpoint holds are not restored here.
    saved = {name: value for name, value in saved.items() if not name.startswith(GLOBAL)}
    supplied = load_checkpoint_extras(model, saved, path, strict=mismatch == "refuse")
    state = model.state_dict(keep_vars=True)
    saved = without_prefix(saved, {plain_name(name) for name in state}, plain_name(prefix))
    fitting, unfit = take_fitting(saved, state)
    missing = missing_entries(model, state, fitting, supplied, path)
    parts = (
        ("missing or mismatched", missing),
        ("other shapes in the file", unfit),
        ("unexpected", unexpected_entries(saved, state)),
    )
    if problems := "; ".join(f"{kind}: {listing(names)}" for kind, names in parts if names):
        has_match = any(map(torch.is_tensor, fitting.values()))
        if not (tolerated(mismatch, missing, model, len(state)) and has_match):
            advice = "check the model and init.prefix, or set init.mismatch=new_slots"
            hint = SAME_MODEL if mismatch == "refuse" else advice
            raise LockstepError(f"'{path}' does not match the model: {problems}", hint, CHECKPOINT)
        note(
            f"weights of '{path}': parameters without a match keep their initial values; {problems}"
        )
    model.load_state_dict({**state, **fitting}, strict=False)


def take_fitting(saved: dict[str, Any], state: dict[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """Removes from `saved` the entries that the model's `state` has too. Returns those that can be
    loaded, and the name and shape of each one whose shape differs."""
    fitting, unfit = {}, []
    for name, target in state.items():
        if (value := saved.pop(plain_name(name), None)) is None:
            continue
        if isinstance(target, torch.Tensor) and is_description(name, value):
            continue
        if isinstance(target, torch.Tensor) and not nn.parameter.is_lazy(target):
            if target.is_complex() and not value.is_complex() and value.shape[-1:] == (2,):
                value = torch.view_as_complex(value.float())
            if value.shape != target.shape:
                unfit.append(f"{name} {list(value.shape)}")
                continue
        fitting[name] = value
    return fitting, unfit


def missing_entries(
    model: nn.Module, state: dict[str, Any], fitting: dict[str, Any], supplied: set[str], path: str
) -> list[str]:
    """Returns the required entries of the model's `state` that are neither `fitting` nor already
    `supplied`. A tied tensor needs to be loaded under only one of its names."""
    loaded = {
        id(value)
        for name, value in state.items()
        if name in fitting or plain_name(name) in supplied
    }
    if not path.endswith(PYTORCH_FORMATS):
        loaded |= computed_entries(model, state)
    return [
        name
        for name, value in state.items()
        if id(value) not in loaded and not is_optional(name, value)
    ]


def unexpected_entries(unused: dict[str, Any], state: dict[str, Any]) -> list[str]:
    """Returns the names in `unused`, except for descriptions and the tensors inside of them."""
    described = tuple(
        plain_name(name) + "." for name, value in state.items() if is_description(name, value)
    )
    return [
        name
        for name, value in unused.items()
        if not (is_description(name, value) or name.startswith(described))
    ]


def computed_entries(model: nn.Module, state: dict[str, Any]) -> set[int]:
    """Returns the id() of each tensor that state_dict() adds itself, such as a persistent metric
    state. Checkpoints lack these."""
    own = {id(each) for each in (*model.parameters(), *model.buffers())}
    if not {id(each) for each in model.parameters()} <= set(map(id, state.values())):
        return set()  # state_dict() replaces parameters, so the extra tensors may be needed
    return {
        id(value)
        for name, value in state.items()
        if id(value) not in own and not name.endswith(EXTRA_STATE)
    }


def is_optional(name: str, value: Any) -> bool:
    """Returns whether the weights may lack this entry of the model's state dict."""
    if not isinstance(value, torch.Tensor) or nn.parameter.is_lazy(value):
        return is_description(name, value)
    return name.endswith("num_batches_tracked") or bool(value.numel() == 0)


def tolerated(mismatch: str, missing: list[str], model: nn.Module, tensors: int) -> bool:
    """Returns whether the setting init.mismatch allows these entries to be missing."""
    if mismatch == "new_head":
        layers = [name.rpartition(".")[0] for name, _ in model.named_parameters()]
        return all(name.rpartition(".")[0] in (layers[0], layers[-1]) for name in missing)
    return mismatch == "new_slots" and 2 * len(missing) <= tensors


def without_prefix(saved: dict[str, Any], wanted: set[str], prefix: str) -> dict[str, Any]:
    """Returns the entries below `prefix`, without it. An empty prefix is replaced by the one under
    which most `wanted` names are found."""
    if not prefix:
        heads = {
            name[: i + 1]
            for name in saved
            for i, char in enumerate(name)
            if char == "." and name[i + 1 :] in wanted
        }
        matches = {
            each: sum(each + name in saved for name in wanted) for each in sorted({"", *heads})
        }
        prefix, *equals = [each for each in matches if matches[each] == max(matches.values())]
        if rivals := [each for each in equals if not each.startswith(prefix)]:
            message = (
                "the weights contain the model more than once, under the prefixes "
                f"{listing([prefix, *rivals])}"
            )
            raise LockstepError(
                message, f"select one, for example with --set init.prefix={prefix}", CHECKPOINT
            )
    return {name[len(prefix) :]: value for name, value in saved.items() if name.startswith(prefix)}


def load_checkpoint_extras(
    model: nn.Module, saved: dict[str, Any], path: str, strict: bool
) -> set[str]:
    """Removes from `saved` what only Lockstep's checkpoints have, and applies it to the model.

    Returns the names of the variables that are restored, or that are constant and unchanged.
    """
    share = saved.pop(SHARE, None)
    fingerprints = saved.pop(FINGERPRINTS, None)
    keys = set() if fingerprints is None else set(fingerprints[:, 0].tolist())
    supplied, constants = set(), []
    for variable in list(variables_of(model)):
        name = variable.name.replace("%2F", "/")
        current = variable.get()
        if name + BITS in saved and current is not None:
            if variable.in_place and saved[name + BITS].numel() != (current.nbytes + 1) // 2:
                continue
            variable.set_words(saved.pop(name + BITS) / share)
        elif name in saved:
            if not variable.in_place or is_in_state_dict(variable, current):
                continue  # load_state_dict() loads it
            variable.set(saved.pop(name))
        elif is_in_state_dict(variable, current) and name_key(variable) in keys:
            constants.append(variable)
        else:
            continue
        supplied.add(name)
    check_constants(constants, fingerprints, path, expected=len(keys) if strict else 0)
    return supplied


def is_in_state_dict(variable: Variable, value: torch.Tensor | None) -> bool:
    return value is not None and variable.persistent


def check_constants(constants: list[Variable], fingerprints: Any, path: str, expected: int) -> None:
    """Raises if the model's constant tensors differ from the fingerprints in the checkpoint at
    `path`, or if there are fewer than `expected`."""
    names = changed(constants, fingerprints) if constants else []
    if names:
        raise other_constants(names, f"'{path}'")
    if len(constants) < expected:
        raise LockstepError(
            f"'{path}' was trained with frozen tensors that the model lacks", SAME_MODEL, CHECKPOINT
        )


def other_constants(names: list[str], origin: str) -> LockstepError:
    message = (
        f"the frozen tensors {listing(names)} differ from those of {origin}; checkpoints do not "
        "store them"
    )
    return LockstepError(message, SAME_MODEL, CHECKPOINT)
