"""Saves an optimizer as the object that it is, because the state_dict() of many leaves something
out.

Examples are the momentum of the optimizer that SAM wraps, and counters or tensors in attributes. A
*member* is an optimizer, or an object with a step() that one holds. Members and the model's tensors
are saved as references.
"""

from __future__ import annotations

import collections
import copy
import numbers
from collections.abc import Callable, Iterator
from typing import Any

import torch
from torch import nn

REFERENCE = "lockstep reference"  # a reference is the pair (REFERENCE, path)
ID_OF = "id of "  # a prefix of paths, since some optimizers index their state by id(parameter)
SCALARS = (numbers.Number, str, bytes, type(None))
TABLES = ("state", "param_groups")  # what state_dict() is made of
Attributes = dict[str, dict[str, Any]]  # by the path of a member


def is_foreign(optimizer: Any) -> bool:
    """Returns whether the optimizer's class is not from torch.optim."""
    return not type(optimizer).__module__.startswith("torch.optim")


def is_reference(value: Any) -> bool:
    return (
        type(value) is tuple
        and len(value) == 2
        and isinstance(value[0], str)
        and value[0] == REFERENCE
    )


def is_container(value: Any) -> bool:
    return isinstance(value, dict) or type(value) in (list, tuple, set, collections.deque)


def leaves_of(value: Any, seen: set[int]) -> Iterator[Any]:
    if not is_container(value):
        yield value
    elif id(value) not in seen:
        seen.add(id(value))
        for each in (*value, *value.values()) if isinstance(value, dict) else value:
            yield from leaves_of(each, seen)


def rebuilt(value: Any, replace: Callable[[Any], Any], copies: dict[int, Any]) -> Any:
    """Returns a copy of nested containers with replace() applied to each leaf.

    A container that occurs twice is copied once, because a wrapper shares its param_groups.
    """
    if is_reference(value) or not is_container(value):
        return replace(value)
    if id(value) in copies:
        return copies[id(value)]
    if isinstance(value, (tuple, set)):
        return type(value)(rebuilt(each, replace, copies) for each in value)
    result = copies[id(value)] = copy.copy(value)
    result.clear()
    if isinstance(value, dict):
        for key, each in value.items():
            result[rebuilt(key, replace, copies)] = rebuilt(each, replace, copies)
    else:
        result.extend(rebuilt(each, replace, copies) for each in value)
    return result


def text_of(value: Any) -> str | None:
    """Returns the repr() of a value that consists of scalars, or else None."""
    return (
        repr(value) if all(isinstance(each, SCALARS) for each in leaves_of(value, set())) else None
    )


class OptimizerObjects:
    """Saves and loads what state_dict() omits. Create it right after the optimizers, because
    scalars that have not changed since then are not saved."""

    def __init__(self, optimizers: list[Any], model: nn.Module) -> None:
        self.tensors = dict([*model.named_parameters(), *model.named_buffers()])
        self.optimizers = optimizers
        self._find_members()
        self.initial = {
            path: {name: text_of(value) for name, value in vars(each).items()}
            for path, each in self.members.items()
        }
        self.foreign = {f":{number}" for number, each in enumerate(optimizers) if is_foreign(each)}
        self.platform = str(torch.__version__), next(model.parameters()).device.type

    def _find_members(self) -> None:
        """Finds the members anew, because an optimizer may replace one, as to restart its
        warm-up."""
        self.members: dict[str, Any] = {}
        for number, each in enumerate(self.optimizers):
            self._add(f":{number}", each)

    def _add(self, path: str, member: Any) -> None:
        if any(member is each for each in self.members.values()):
            return
        self.members[path] = member
        for name, value in vars(member).items():
            for number, each in enumerate(leaves_of(value, set()) if name not in TABLES else ()):
                steps = callable(getattr(each, "step", None)) and hasattr(each, "__dict__")
                if steps and not isinstance(each, (type, nn.Module)):
                    self._add(f"{path}.{name}.{number}", each)

    def save(self) -> dict[str, Any]:
        """Returns the members' attributes. The tensors are not copied, so a pickle that also has
        the state_dict() stores them once."""
        self._find_members()
        paths = {id(each): path for path, each in (self.tensors | self.members).items()}
        weights = {
            each.data_ptr() for each in self.tensors.values() if each.layout == torch.strided
        }

        def is_data(leaf: Any) -> bool:
            if isinstance(leaf, torch.Tensor) and id(leaf) not in paths:
                # A view of a weight is not saved, because loading would turn it into a copy.
                return leaf.layout != torch.strided or leaf.data_ptr() not in weights
            return (
                id(leaf) in paths or isinstance(leaf, SCALARS) or type(leaf).__module__ == "numpy"
            )

        def referred(leaf: Any) -> Any:
            if type(leaf) is int and leaf in paths:
                return REFERENCE, ID_OF + paths[leaf]
            return (REFERENCE, paths[id(leaf)]) if id(leaf) in paths else leaf

        scalars: Attributes = {path: {} for path in self.members}
        others: Attributes = {path: {} for path in self.members}
        for path, member in self.members.items():
            for name, value in vars(member).items():
                text = None if name in TABLES else text_of(value)
                if text is not None:
                    if text != self.initial.get(path, {}).get(name):
                        scalars[path][name] = value
                elif path.partition(".")[0] in self.foreign:
                    if name in TABLES or all(map(is_data, leaves_of(value, set()))):
                        others[path][name] = value
        saved = {"platform": self.platform, "scalars": scalars, "others": others}
        return dict(rebuilt(saved, referred, {}))

    def load(self, saved: dict[str, Any]) -> None:
        """Restores the attributes. Call it after load_state_dict(), which alone can adapt tensors
        to another device or PyTorch release."""
        self._find_members()
        objects = self.tensors | self.members
        objects |= {ID_OF + path: id(each) for path, each in objects.items()}
        exact = saved["platform"] == self.platform and saved["others"].keys() == self.members.keys()
        for part in ("scalars", "others") if exact else ("scalars",):
            attributes = rebuilt(
                saved[part], lambda leaf: objects[leaf[1]] if is_reference(leaf) else leaf, {}
            )
            for path in attributes.keys() & self.members.keys():
                vars(self.members[path]).update(attributes[path])
