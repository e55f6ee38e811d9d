"""Operations on batches, which are arbitrarily nested containers of tensors."""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Callable, MutableMapping
from typing import Any

import torch


def map_leaves(function: Callable[[Any], Any], value: Any) -> Any:
    """Applies `function` to each leaf, and returns copies of the containers with the same types."""
    if isinstance(value, MutableMapping):
        mapping = copy.copy(value)
        for key, item in value.items():
            mapping[key] = map_leaves(function, item)
        return mapping
    if hasattr(value, "to"):  # tensors, packed sequences, graphs
        return function(value)
    if isinstance(value, (list, tuple)):
        items = [map_leaves(function, item) for item in value]
        return type(value)(*items) if hasattr(value, "_fields") else type(value)(items)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        record = copy.copy(value)
        for field in dataclasses.fields(value):
            object.__setattr__(record, field.name, map_leaves(function, getattr(value, field.name)))
        return record
    return function(value)


def tensors_in(value: Any) -> list[torch.Tensor]:
    found = []

    def collect(leaf: Any) -> Any:
        if isinstance(leaf, torch.Tensor):
            found.append(leaf)
        return leaf

    map_leaves(collect, value)
    return found


def cloned(batch: Any) -> Any:
    """Returns a batch with copies of all tensors, because the model file's functions may modify
    them."""
    return map_leaves(lambda leaf: leaf.clone() if isinstance(leaf, torch.Tensor) else leaf, batch)


def moved(value: Any, device: torch.device | str | None = None, copy: bool = True) -> Any:
    """Returns the value with detached tensors, on `device` if given. Without `copy`, they may share
    memory with the originals."""

    def move(leaf: Any) -> Any:
        if isinstance(leaf, torch.Tensor):
            return leaf.detach().to(device or leaf.device, copy=copy)
        return leaf

    return map_leaves(move, value)


def on_one_device(first: torch.Tensor, second: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
    """Returns both tensors on the same device, which is the GPU if either is there."""
    device = second.device if first.is_cpu else first.device
    return first.to(device), second.to(device)


def same(first: torch.Tensor | None, second: torch.Tensor | None) -> bool:
    """Returns whether two tensors are equal, with NaN equal to NaN."""
    if first is None or second is None or first.shape != second.shape:
        return first is second
    first, second = on_one_device(first.to_dense(), second.to_dense())
    if first.dtype == second.dtype and torch.equal(first, second):  # needs no temporary memory
        return True
    return bool(((first == second) | (first.isnan() & second.isnan())).all())
