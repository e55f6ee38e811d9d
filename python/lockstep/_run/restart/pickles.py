"""Summarises a pickle without importing or calling anything that it names."""

from __future__ import annotations

import functools
import pickle
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import IO, Any, NamedTuple

COUNTER = re.compile(r"(global_?|start_)?(step|epoch|iter(ation)?)(_num)?|global_steps")
DEEPEST_COUNTER = 2  # counters nested more deeply belong to configurations and schedulers
# These functions rebuild a NumPy array, or a tensor in a plain pickle.
ARRAY_BUILDERS = ("_reconstruct", "_frombuffer", "_load_from_bytes")
MOST_OBJECTS = 200_000
MOST_ITEMS = 2000  # only this many items of a list are inspected; a longer list holds metrics
SAMPLED_STATES = 8  # parameters to sample per optimizer, since a frozen one makes no steps


class Storage(NamedTuple):
    """The data of a tensor, which torch.save() stores outside the pickle."""

    type_name: str
    key: str
    values: int


class Inert(dict[Any, Any]):
    """Stands for every class, function and object in a pickle, and keeps what is passed to it."""

    parts: list[Any]
    __hash__ = object.__hash__  # type: ignore[assignment]

    def __new__(cls, *arguments: Any, **_: Any) -> Inert:
        self = super().__new__(cls)
        self.parts = list(arguments)
        return self

    def __init__(self, *_: Any, **__: Any) -> None:
        pass

    def __call__(self, *arguments: Any) -> Inert:
        return Inert(*arguments)

    def append(self, part: Any) -> None:
        self.parts.append(part)

    __setstate__ = extend = add = append


@functools.cache
def _inert_class(name: str) -> type:
    return type(name, (Inert,), {})


class Unpickler(pickle.Unpickler):
    """Builds only containers, numbers, strings, `Inert` objects and `Storage` descriptions."""

    def __init__(self, stream: IO[bytes]) -> None:
        super().__init__(stream, encoding="latin1")
        self.storages: dict[str, Storage] = {}

    def find_class(self, module: str, name: str) -> type:
        return _inert_class(name)

    def persistent_load(self, identity: Any) -> Any:
        if identity[0] != "storage":
            return identity[1]  # a module's class, in the format before PyTorch 1.6
        storage = Storage(identity[1].__name__, identity[2], identity[4])
        self.storages[storage.key] = storage
        return storage


@dataclass
class Summary:
    """What an unpickled object holds. `tensors` and `values` exclude the state of optimizers."""

    tensors: list[str] = field(default_factory=list)  # the innermost key of each tensor
    values: int = 0
    has_optimizer: bool = False
    is_only_optimizer: bool = False
    # the step counts of some parameters, as numbers or as Storages
    optimizer_steps: list[Any] = field(default_factory=list)
    counters: dict[str, float] = field(default_factory=dict)


def _children(node: Any, key: str) -> Iterator[tuple[str, Any]]:
    """Yields the members of a container with their keys. Items of a list inherit its `key`."""
    if isinstance(node, dict):
        for name, child in node.items():
            yield str(name), child
    parts = node if isinstance(node, (list, tuple)) else getattr(node, "parts", ())
    for child in parts[:MOST_ITEMS]:
        yield key, child


def _steps_of(optimizer: dict[Any, Any]) -> Iterator[Any]:
    """Yields the step counts of a sample of the parameters in an optimizer's state_dict()."""
    by_parameter = optimizer.get("state")
    states = list(by_parameter.values()) if isinstance(by_parameter, dict) else []
    for state in states[:: -(len(states) // SAMPLED_STATES + 1)]:
        step = state.get("step") if isinstance(state, dict) else None
        yield step.parts[0] if isinstance(step, Inert) and step.parts else step


def summarise(root: Any) -> Summary:
    """Returns the tensors, optimizers and counters in an unpickled object or a JSON document."""
    summary = Summary()
    pending: list[tuple[str, Any, int]] = [("", root, 0)]
    seen: set[int] = set()
    while pending and len(seen) < MOST_OBJECTS:
        key, node, depth = pending.pop()
        if isinstance(node, Storage) or type(node).__name__ in ARRAY_BUILDERS:
            summary.tensors.append(key)
            summary.values += node.values if isinstance(node, Storage) else 0
        elif isinstance(node, dict) and "param_groups" in node:
            summary.has_optimizer = True
            summary.is_only_optimizer = depth == 0
            summary.optimizer_steps.extend(_steps_of(node))
        elif type(node) is int and depth <= DEEPEST_COUNTER and COUNTER.fullmatch(key):
            summary.counters["." * depth + key] = node
        elif isinstance(node, (dict, list, tuple)) and id(node) not in seen:
            seen.add(id(node))
            pending.extend((name, child, depth + 1) for name, child in _children(node, key))
    return summary
