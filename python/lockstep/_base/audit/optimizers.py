"""Finds a script's optimizers, tells which tolerate few bits, and repairs their state."""

from __future__ import annotations

import gc
import inspect
import re
from collections.abc import Iterable, Mapping
from typing import cast

import torch
from torch.optim import Optimizer

from ..group import Group
from ..stepping import parameters_of

# These libraries' optimizers update each weight from its own gradient, or scale whole tensors.
LIBRARIES = "torch", "apex", "bitsandbytes", "deepspeed", "torchao"
# These mix the values of a matrix, and scale up its weak directions. Four bits drown those, which
# the audit of single weights does not see.
MIXING = re.compile("muon|galore|shampoo|soap", re.IGNORECASE)


def _size(optimizers: Iterable[Optimizer]) -> int:
    return sum(each.numel() for optimizer in optimizers for each in parameters_of(optimizer))


def _wrapped(optimizer: Optimizer) -> list[Optimizer]:
    """Returns the optimizers that this one holds, if they update as many weights as it has."""
    held: list[object] = []
    for value in vars(optimizer).values():
        members = value.values() if isinstance(value, dict) else value
        held += members if isinstance(value, (dict, list, tuple)) else [value]
    inner = [each for each in held if isinstance(each, Optimizer) and each is not optimizer]
    return inner if inner and _size(inner) >= _size([optimizer]) else []


def kinds_of(optimizer: Optimizer) -> dict[str, bool]:
    """Returns the classes that make an optimizer's updates, and whether each is elementwise."""
    name = type(optimizer).__name__
    module = getattr(inspect.unwrap(type(optimizer).step), "__module__", "")
    if MIXING.search(f"{module}.{name}"):
        return {name: False}
    inner = {key: value for each in _wrapped(optimizer) for key, value in kinds_of(each).items()}
    return inner or {name: module.partition(".")[0] in LIBRARIES}


def optimizers() -> list[Optimizer]:
    """Returns all optimizers. It scans the heap, because it is rarely needed."""
    return [each for each in gc.get_objects() if issubclass(type(each), Optimizer)]


def _is_master_of(parameter: torch.Tensor, other: torch.Tensor) -> bool:
    """Returns whether `other` is the parameter's copy in a higher precision."""
    is_alike = other.shape == parameter.shape and other.itemsize > parameter.itemsize
    return is_alike and other.detach().to(parameter).equal(parameter.detach())


def _state_of(optimizer: Optimizer, parameters: Mapping[str, torch.Tensor]) -> dict[str, object]:
    """Returns an optimizer's state for these parameters, and their master weights, by name."""
    own_ids, groups = set(map(id, parameters.values())), vars(optimizer).get("param_groups", ())
    outside = [each for group in groups for each in group["params"] if id(each) not in own_ids]
    found: dict[str, object] = {}
    for name, each in parameters.items():
        master = next((other for other in outside if _is_master_of(each, other)), each)
        state = vars(optimizer).get("state", {}).get(master, {})
        found.update({f"{name} {key}": value for key, value in state.items()})
        if master is not each:
            found[f"{name} master"] = master
    return found


def make_replicas_equal(
    group: Group,
    parameters: Mapping[str, torch.Tensor],
    gradients: Mapping[str, torch.Tensor],
    steps: int = 0,
) -> None:
    """Collective. Gives all ranks the parameters, gradients, master weights and optimizer state of
    the first one with the most `steps`. Under join(), the others may be out of date."""
    found: dict[str, object] = dict(parameters)
    found.update({f"{name} gradient": each for name, each in gradients.items()})
    for optimizer in optimizers():
        found.update(_state_of(optimizer, parameters))
    tensors = {name: each.data for name, each in found.items() if isinstance(each, torch.Tensor)}
    local = {name: getattr(each, "to_local", each.detach)() for name, each in tensors.items()}
    # Under ZeRO, only one rank has the state of a parameter.
    counts, names = zip(*group.allgather_object((steps, list(local))))
    root = counts.index(max(counts))
    for name in sorted(set(local).intersection(*names)):
        own = local[name].to("cpu", copy=True) if group.place.rank == root else None
        local[name].copy_(cast(torch.Tensor, group.broadcast_object(own, root)))
