"""Finds state outside the model's tensors: in the user's globals, and in containers and objects of
the model."""

from __future__ import annotations

import collections
import itertools
import pickle
import random
from types import ModuleType, SimpleNamespace
from typing import Any

import torch
from torch import nn

from ..._base.search import LONG, MOST_LATE_ENTRIES, Find, Search
from ..._base.swallowed import swallowed
from ..._base.torch_private import own_buffers, own_parameters
from ..recipe.script import Script
from .unsaved import checksum, tensor_stamp
from .variables import Global, is_number

MOST_SHALLOW_ITEMS = 64


class UserObjects:
    """Searches the user's modules and the model. The paths within the model start with "self"."""

    def __init__(self, script: Script, model: nn.Module, saved: list[str] | None) -> None:
        """`saved` lists the numbers in the checkpoints of a resumed run, which cannot load any
        others."""
        self.script = script
        self.saved = saved
        self.search = Search(script.local.home)
        self.layers = {f"self.{path}".rstrip("."): each for path, each in model.named_modules()}
        # variables_of() covers the numbers that are attributes of a layer.
        attributes = map(vars, model.modules())
        self.known = {
            (id(each), key)
            for each in attributes
            for key, value in each.items()
            if is_number(value)
        }
        # Paths are remembered too, because a pass may replace the container at a path.
        self.paths: set[str] = set()
        self.found: list[Global] = []

    def is_users(self, layer: nn.Module) -> bool:
        """Returns whether the layer's class is defined in the model file or in a local module."""
        return any(
            type(layer).__module__ == each.__name__ for each in self.script.search_roots().values()
        )

    def new_numbers(self, created: bool = False) -> list[Global]:
        """Returns the numbers that no earlier call has found. `created` means that a pass has
        created them, like the entries of a defaultdict."""
        files = self.script.search_roots()
        modules = {each.__name__ for each in files.values()}
        count = len(self.found)
        in_files = self.search.numbers(files, skip=self.layers.values())
        for find in in_files + self.search.numbers(self.layers):
            place = id(find.holder), find.key
            if is_number(find.value) and place not in self.known and find.path not in self.paths:
                self.known.add(place)
                self.paths.add(find.path)
                if (
                    self.saved is None
                    or find.path in self.saved
                    or (not created and is_shallow(find, modules))
                ):
                    self.found.append(Global(find))
        return self.found[count:]

    def stamps(self) -> dict[str, object]:
        """Returns, by path, a stamp that changes with each object, to report what checkpoints leave
        out."""
        registered = [
            own(each) for each in self.layers.values() for own in (own_parameters, own_buffers)
        ]
        places: dict[object, Find] = {}
        with swallowed():  # unlike the search, a stamp may run code of the object's class
            for find in self.search.find(
                (object,), {**self.script.search_roots(), **self.layers}, skip=registered
            ):
                places.setdefault(
                    find.path if find.holder is None else (id(find.holder), find.key), find
                )
            return {each.path: stamp_of(each.value) for each in places.values()}
        return {}


def is_shallow(find: Find, modules: set[str]) -> bool:
    """Returns whether release 0.4 saved this number without listing it: a global, or an entry of a
    small dict, list or object of the user."""
    root, *members = find.route()
    if not isinstance(root.value, ModuleType) or len(members) != 2:
        return isinstance(root.value, ModuleType) and len(members) == 1
    owner = members[0].value
    own = getattr(owner, "__module__", None) in modules or isinstance(owner, SimpleNamespace)
    attributes = getattr(owner, "__dict__", None) if own else None
    container = owner if isinstance(owner, (dict, list)) else attributes
    is_plain = find.holder is container and type(container) in (dict, list)
    return is_plain and len(find.holder) <= MOST_SHALLOW_ITEMS and isinstance(find.key, (str, int))


def stamp_of(value: Any) -> object:
    """Returns a value that changes when the object itself changes, or None if that cannot be
    seen."""
    kind = type(value)
    if kind in (bool, int, float, itertools.count):
        return repr(value)
    if issubclass(kind, torch.Tensor):
        return tensor_stamp(value)
    if kind is torch.Generator:
        return checksum(value.get_state())
    if kind is random.Random or str(kind.__module__).startswith("numpy.random"):
        return pickle.dumps(value)
    if not issubclass(kind, (dict, list, set, collections.deque)):
        return None
    if kind is collections.deque or LONG < len(value) <= MOST_LATE_ENTRIES:
        # The search skips the numbers in these containers, so the stamp must cover them.
        return list(map(id, value.values() if isinstance(value, dict) else value))
    return len(value)
