"""`lockstep export`: a state dict that load_state_dict() accepts, or a Hugging Face directory."""

from __future__ import annotations

import io
import sys
from pathlib import Path
from typing import Any

import torch
from torch import nn

from .._base.library import CHECKPOINT, LockstepError
from .._base.messages import listing, note
from .._base.swallowed import swallowed
from .._base.torch_private import original_module
from .model import plain_name
from .._base.kept.code import replacing
from .recipe.script import Script
from .state.weights import is_description


def tensors_of(model: nn.Module) -> dict[str, torch.Tensor]:
    """Returns the state dict as dense tensors that share no memory, as safetensors and HDF5
    require."""
    state = {plain_name(name): value for name, value in model.state_dict().items()}
    if described := [name for name, value in state.items() if is_description(name, value)]:
        note(
            f"this format stores only tensors: leaving out {listing(described)}, which a .pt file "
            "would keep"
        )
        state = {name: value for name, value in state.items() if name not in described}
    if others := [
        name for name, value in state.items() if getattr(value, "layout", None) != torch.strided
    ]:
        raise LockstepError(
            f"this format stores only dense tensors, not {listing(others)}", "export to a .pt file"
        )
    storages = set()
    for name, tensor in state.items():
        address = tensor.untyped_storage().data_ptr()
        state[name] = (tensor.clone() if address in storages else tensor).contiguous()
        storages.add(address)
    return state


def as_floats(model: nn.Module) -> dict[str, torch.Tensor]:
    tensors = tensors_of(model).items()
    return {
        name: (torch.view_as_real(each) if each.is_complex() else each).float()
        for name, each in tensors
    }


def write(script: Script, model: nn.Module, path: Path, kind: str, facts: dict[str, str]) -> int:
    """Exports the model in the format `kind`, and returns the number of tensors."""
    is_empty_directory = kind != "torch" and path.is_dir() and not any(path.iterdir())
    if kind != "safetensors" and path.exists() and not is_empty_directory:
        hint = "choose another path, or remove it"
        raise LockstepError(f"'{path}' exists and would be overwritten", hint, CHECKPOINT)
    if not path.parent.is_dir():
        raise LockstepError(f"there is no directory '{path.parent}'", "create it first", CHECKPOINT)
    with replacing(path) as partial:
        if kind == "safetensors":
            return write_safetensors(model, partial, facts)
        if kind == "torch":
            return write_pickle(model, partial)
        return write_directory(script, original_module(model), partial, kind)


def write_pickle(model: nn.Module, path: Path) -> int:
    state = {plain_name(name): value for name, value in model.state_dict().items()}
    described = [name for name, value in state.items() if is_description(name, value)]
    # torch.load() rejects a whole file by default if it refers to a function or class of the user
    # or a library.
    if unsafe := [name for name in described if not loads_safely(state[name])]:
        note(f"leaving out {listing(unsafe)}, which torch.load() could not read safely")
    torch.save({name: value for name, value in state.items() if name not in unsafe}, path)
    return len(state) - len(described)


def loads_safely(value: Any) -> bool:
    """Returns whether torch.load() accepts the value with weights_only=True."""
    file = io.BytesIO()
    with swallowed():
        torch.save(value, file)
        torch.load(io.BytesIO(file.getvalue()), weights_only=True)
        return True
    return False


def write_safetensors(model: nn.Module, path: Path, facts: dict[str, str]) -> int:
    try:
        from safetensors.torch import save_file
    except ImportError as error:
        hint = f"run `{sys.executable} -m pip install safetensors numpy`, or export to a .pt file"
        raise LockstepError(f"cannot write safetensors: {error}", hint) from None
    save_file(tensors := tensors_of(model), path, {**facts, "format": "pt", "by": "lockstep"})
    return len(tensors)


def write_directory(script: Script, model: Any, path: Path, kind: str) -> int:
    """Calls save_pretrained() of a transformers or peft model. Returns the number of tensors."""
    adapters = hasattr(model, "peft_config")
    if not hasattr(model, "save_pretrained") or (kind == "peft" and not adapters):
        raise LockstepError(
            f"{type(model).__name__} is not a {kind} model", "export to a .safetensors or .pt file"
        )
    if kind == "transformers" and hasattr(model, "merge_and_unload"):
        model = model.float().merge_and_unload()  # in bfloat16, small updates would round away
        adapters = False
        note("merged the adapters into float32 weights; --format peft writes only the adapters")
    elif not adapters:
        require_standard_layers(model)
    state = model.state_dict()
    tensors = {name: value for name, value in state.items() if not is_description(name, value)}
    model.save_pretrained(path, **({"state_dict": tensors} if len(tensors) < len(state) else {}))
    for name in "tokenizer", "processor":
        if hasattr(getattr(script.module, name, None), "save_pretrained"):
            getattr(script.module, name).save_pretrained(path)
    return sum(each.requires_grad for each in model.parameters()) if adapters else len(tensors)


def require_standard_layers(model: Any) -> None:
    """Raises if the file has added layers to a transformers model, as hand-written adapters do.

    from_pretrained() would silently initialise the layers that they have replaced.
    """
    if not type(model).__module__.startswith("transformers."):
        return
    with torch.device("meta"):
        standard = type(model)(model.config).state_dict()
    if added := [
        name
        for name, each in model.state_dict().items()
        if name not in standard and torch.is_tensor(each)
    ]:
        hint = (
            "export to a .safetensors file and load it into the result of model(), or use the "
            "adapters of peft"
        )
        raise LockstepError(
            f"transformers could not load {listing(added)}, which the file adds to the model", hint
        )
