"""Finds the objects that the user's functions can reach through globals, closures and the model."""

from __future__ import annotations

import collections
import contextlib
import functools
import sys
import types
from collections.abc import Iterator
from typing import Any

from torch import nn

from ..recipe.script import Script

MOST_ITEMS = 256  # a larger container holds data
DEEPEST = 6  # levels of containers; submodules do not count


def reachable(script: Script, model: nn.Module) -> Iterator[tuple[str, Any]]:
    """Yields each object once, with a path that is the same on all ranks. Does not look into libraries."""
    directory = str(script.path.parent)

    @functools.cache
    def is_local(module: str) -> bool:
        file = str(getattr(sys.modules.get(module), "__file__", ""))
        return module == script.module.__name__ or (file.startswith(directory) and "-packages" not in file)

    def members(value: Any) -> dict[Any, Any]:
        kind = type(value)
        if issubclass(kind, (dict, list, tuple)):
            return {} if len(value) > MOST_ITEMS else dict(value if isinstance(value, dict) else enumerate(value))
        if kind is types.FunctionType:
            found = {"globals": sys.modules[value.__module__]} if is_local(value.__module__) else {}
            for i, cell in enumerate(value.__closure__ or () if found else ()):
                with contextlib.suppress(ValueError):  # the cell is empty
                    found[f"cell{i}"] = cell.cell_contents
            return {**found, "defaults": value.__defaults__} if found else {}
        if kind is functools.partial:
            return {"function": value.func, "args": value.args, "keywords": value.keywords}
        if kind is types.MethodType:
            return {"self": value.__self__}
        owner = value.__name__ if kind is types.ModuleType else (value if issubclass(kind, type) else kind).__module__
        own = dict(getattr(value, "__dict__", {})) if is_local(owner) or kind is types.SimpleNamespace else {}
        return {**own, **value._modules} if issubclass(kind, nn.Module) else own

    pending: collections.deque[tuple[str, Any, int]] = collections.deque([("model", model, 0), ("", script.module, 0)])
    seen: dict[int, Any] = {}
    while pending:
        path, value, depth = pending.popleft()
        if id(value) in seen:
            continue
        seen[id(value)] = value
        yield path, value
        for key, member in members(value).items():
            below = depth + (not issubclass(type(member), nn.Module))
            if below <= DEEPEST and not str(key).startswith("__"):
                pending.append((f"{path}.{key}", member, below))
