"""Finds values of given types among the objects that some roots refer to, without running any code
of the user.

The search is breadth-first and follows attributes, slots, classes, containers, closures and the
globals that functions name. Its order and its paths are the same in every process. Seeds derive
from the order and checkpoints store the paths, so both must stay as they are: a new kind of
reference has to be followed *late*, after all others, as the entries of long containers are.
"""

from __future__ import annotations

import argparse
import collections
import contextlib
import functools
import itertools
import sys
import sysconfig
import types
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

import torch
from torch import nn

from .torch_private import CHECKPOINTED, own_buffers, own_modules, own_parameters
from .user_code import is_users_code

MOST_OBJECTS = 100_000  # bounds the time of a search
LONG = 256  # entries; a longer container usually holds samples
MOST_LATE_ENTRIES = 20_000  # the limit for all long containers together
MOST_NESTED_NUMBERS = 4096  # more are data rather than counters
LEAVES = (str, bytes, int, float, type(None), torch.Tensor)
CONTAINERS = (dict, list, tuple, collections.deque)
NAMESPACES = (types.SimpleNamespace, argparse.Namespace)
ENVIRONMENT = tuple(sysconfig.get_path(name) + "/" for name in ("stdlib", "purelib", "platlib"))

Reference = tuple[str, Any, Any, Any]  # the first four fields of Find


class Find(NamedTuple):
    """A value, and the place in which the search has found it."""

    name: str
    value: Any
    holder: Any  # the dict, list, class or object that stores it; None if it cannot be replaced
    key: Any  # in the holder: a key, an index, an attribute of a class, or the descriptor of a slot
    parent: Find | None
    late: bool

    def route(self) -> list[Find]:
        """Returns the finds from the root to this one."""
        route = [self]
        while parent := route[-1].parent:
            route.append(parent)
        return route[::-1]

    @property
    def path(self) -> str:
        """The names along the route, such as "dataset.transforms.0.rng"."""
        return ".".join(each.name for each in self.route() if each.name or each.parent)

    def get(self) -> Any:
        """Returns the current value in this place, or None. It adds no entry to a defaultdict."""
        with contextlib.suppress(LookupError, AttributeError, ValueError):
            if _is_slot(self.key):
                return self.key.__get__(self.holder)
            if isinstance(self.holder, type):
                return vars(self.holder)[self.key]
            if isinstance(self.holder, dict):
                return dict.get(self.holder, self.key)
            return self.holder[self.key]
        return None

    def set(self, value: Any) -> None:
        if _is_slot(self.key):
            self.key.__set__(self.holder, value)
        elif isinstance(self.holder, type):
            setattr(self.holder, self.key, value)
        else:
            self.holder[self.key] = value


def _is_slot(value: Any) -> bool:
    return type(value) in (types.MemberDescriptorType, types.GetSetDescriptorType)


def _container_type(value: Any) -> Any:
    return next((each for each in CONTAINERS if issubclass(type(value), each)), None)


def _entries(container: Any) -> Iterator[Reference]:
    base = _container_type(container)
    pairs = dict.items(container) if base is dict else enumerate(base.__iter__(container))
    for position, (key, value) in enumerate(pairs):
        # The text of another key may contain an address.
        name = f"{key}" if issubclass(type(key), (str, int)) else f"#{position}"
        yield name, value, None if base is tuple else container, key


def _holds_samples(container: Any) -> bool:
    """Returns whether the container's first entry is plain data, such as (path, label)."""
    first = next(_entries(container))[1]
    fields = (
        [each[1] for each in itertools.islice(_entries(first), LONG)]
        if _container_type(first)
        else [first]
    )
    return bool(fields) and all(
        issubclass(type(each), LEAVES) or type(each).__module__ == "numpy" for each in fields
    )


def _attributes(value: Any) -> Iterator[Reference]:
    with contextlib.suppress(AttributeError):
        attributes = object.__getattribute__(value, "__dict__")
        yield from (
            (f"{name}", each, attributes, name)
            for name, each in attributes.items()
            if name != "__builtins__"
        )
    for kind in type(value).__mro__:
        if "__slots__" in vars(kind):
            for name, slot in vars(kind).items():
                if type(slot) is types.MemberDescriptorType:
                    with contextlib.suppress(AttributeError):  # not assigned yet
                        yield name, slot.__get__(value), value, slot


def _class_members(kind: type) -> Iterator[Reference]:
    """Yields the base classes of a class, and its attributes other than the constructor."""
    yield from ((base.__name__, base, None, None) for base in kind.__bases__)
    yield from ((name, each, kind, name) for name, each in vars(kind).items() if name != "__init__")


def _fixed(value: Any, *names: str) -> list[Reference]:
    """Returns references to attributes that cannot be replaced."""
    return [(name, getattr(value, name, None), None, None) for name in names]


def _names_in(code: types.CodeType) -> list[str]:
    nested = [each for each in code.co_consts if isinstance(each, types.CodeType)]
    return [*code.co_names, *itertools.chain.from_iterable(map(_names_in, nested))]


def modules_in(root: nn.Module) -> dict[str, nn.Module]:
    """Like named_modules(), which a script may override. A name ends with a dot."""
    found: dict[int, tuple[str, nn.Module]] = {}
    stack: list[tuple[str, nn.Module | None]] = [("", root)]
    while stack:
        prefix, module = stack.pop()
        if module is not None and id(module) not in found:
            found[id(module)] = prefix, module
            stack += [(f"{prefix}{name}.", e) for name, e in own_modules(module).items()][::-1]
    return dict(found.values())


def _members(root: nn.Module, own: Callable[[nn.Module], Mapping[str, Any]]) -> dict[str, Any]:
    """Returns the tensors that `own` lists in any submodule, each once, by their full names."""
    found: dict[int, tuple[str, Any]] = {}
    # The named_parameters() of such a wrapper omits this part of the names.
    hidden = (
        f"{CHECKPOINTED}." if own is own_parameters and CHECKPOINTED in own_modules(root) else ""
    )
    for prefix, module in modules_in(root).items():
        for name, each in own(module).items():
            found.setdefault(id(each), (prefix.replace(hidden, "") + name, each))
    return {name: each for name, each in found.values() if each is not None}


# These are like named_parameters() and named_buffers().
parameters_in = functools.partial(_members, own=own_parameters)
buffers_in = functools.partial(_members, own=own_buffers)


class Search:
    """Searches the objects of the user's classes and modules, and any containers and submodules.

    With `libraries`, it searches objects of all classes, but of a module only what a function
    names.
    """

    def __init__(
        self, home: str, *, libraries: bool = False, opens: Callable[[type], bool] = lambda _: False
    ) -> None:
        """`home` is the directory of the user's script. `opens` selects more classes whose objects
        are searched."""
        self.home = home
        self.libraries = libraries
        self.opens = opens

    def find(
        self, kinds: tuple[type, ...], roots: Mapping[str, Any], skip: Iterable[Any] = ()
    ) -> Iterator[Find]:
        """Yields each object of these types once, but a number once per place. Paths start with the
        keys of `roots`."""
        seen = {id(each): each for each in skip}
        pending: collections.deque[Find] = collections.deque()
        postponed: list[tuple[Find, int]] = []  # long containers and deques, with their sizes

        def visit(
            references: Iterable[Reference], parent: Find | None, late: bool
        ) -> Iterator[Find]:
            for reference in list(references):
                value = reference[1]
                if not issubclass(type(value), LEAVES):
                    if id(value) in seen:
                        continue
                    seen[id(value)] = value
                    pending.append(Find(*reference, parent, late))
                if issubclass(type(value), kinds):
                    yield Find(*reference, parent, late)

        def descend() -> Iterator[Find]:
            while pending and len(seen) < MOST_OBJECTS:
                find = pending.popleft()
                base = _container_type(find.value)
                size = base.__len__(find.value) if base else 0
                with_entries = 0 < size <= LONG and base is not collections.deque
                if size and not with_entries:
                    postponed.append((find, size))
                elif size and find.late and base is list:
                    # Thousands of short lists of samples would use up MOST_OBJECTS.
                    with_entries = not _holds_samples(find.value)
                if not (self.libraries and issubclass(type(find.value), kinds)):
                    yield from visit(self._references(find.value, with_entries), find, find.late)

        yield from visit(
            ((name, root, None, None) for name, root in roots.items()), None, late=False
        )
        yield from descend()
        remaining = MOST_LATE_ENTRIES
        for find, size in postponed:  # the list grows during the loop
            if not _holds_samples(find.value):
                count = size if size <= remaining else min(LONG, remaining)
                remaining -= count
                # One entry at a time, so that the first ones are searched completely before a limit
                # is reached.
                for entry in list(itertools.islice(_entries(find.value), count)):
                    yield from visit([entry], find, late=True)
                    yield from descend()

    def numbers(self, roots: Mapping[str, Any], skip: Iterable[Any] = ()) -> list[Find]:
        """Returns the ints and floats that can be replaced. They have distinct paths, and are
        grouped by the member of a root that leads to them."""
        by_path: dict[str, Find] = {}
        places = set()
        nested = 0
        for find in self.find((int, float), roots, skip):
            if len(find.route()) > 3:
                nested += 1
            if find.late or nested > MOST_NESTED_NUMBERS:
                break
            place = id(find.holder), find.key
            if type(find.value) in (int, float) and find.holder is not None and place not in places:
                places.add(place)
                by_path.setdefault(find.path, find)
        members = [
            (root, each[0])
            for root, value in roots.items()
            for each in self._references(value, False)
        ]
        order: dict[tuple[str, ...], int] = {
            member: position for position, member in enumerate(members)
        }
        return sorted(
            by_path.values(),
            key=lambda find: order.get(tuple(each.name for each in find.route()[:2]), -1),
        )

    def _is_users(self, module: Any) -> bool:
        """Returns whether a module, or the module of that name, is the user's code."""
        module = sys.modules.get(module) if type(module) is str else module
        return is_users_code(getattr(module, "__dict__", {}).get("__file__") or "", self.home)

    def _references(self, value: Any, with_entries: bool) -> Iterator[Reference]:
        """Yields the references that the search follows from a value of any type."""
        kind = type(value)
        if issubclass(kind, types.ModuleType):
            if not self.libraries and self._is_users(value):
                yield from _attributes(value)
        elif kind is types.FunctionType:
            if self.libraries or self._is_users(value.__module__):
                yield from self._used_by(value)
        elif kind in (types.MethodType, types.BuiltinMethodType):
            yield from _fixed(value, "__self__", "__func__")
        elif kind in (staticmethod, classmethod, property):
            yield from _fixed(value, "fget" if kind is property else "__func__")
        elif issubclass(kind, type):
            if self.libraries or self._is_users(value.__module__):
                yield from _class_members(value)
        else:
            yield from self._instance_members(value, with_entries)

    def _instance_members(self, value: Any, with_entries: bool) -> Iterator[Reference]:
        """Yields an object's class, its entries, and its attributes if the search opens its
        class."""
        kind = type(value)
        yield "__class__", kind, None, None
        if issubclass(kind, functools.partial):
            yield from _fixed(value, "func", "args", "keywords")
        elif with_entries:
            yield from _entries(value)
        if (
            self.libraries
            or issubclass(kind, NAMESPACES)
            or self._is_users(kind.__module__)
            or self.opens(kind)
        ):
            yield from _attributes(value)
        elif issubclass(kind, nn.Module):
            yield from ((name, child, None, None) for name, child in own_modules(value).items())

    def _used_by(self, function: types.FunctionType) -> Iterator[Reference]:
        """Yields a function's closure, defaults and attributes, and the globals that its code
        names."""
        code = function.__code__
        for name, cell in zip(code.co_freevars, function.__closure__ or ()):
            with contextlib.suppress(ValueError):  # not assigned yet
                yield name, cell.cell_contents, cell, vars(types.CellType)["cell_contents"]
        yield from (
            (f"default{i}", each, None, None) for i, each in enumerate(function.__defaults__ or ())
        )
        if not self.libraries:
            yield from _attributes(function)
        # The globals of Python's own environment lead to too many objects.
        in_environment = (
            code.co_filename.startswith(ENVIRONMENT) or "site-packages" in code.co_filename
        )
        if not (
            (self.libraries and not in_environment) or is_users_code(code.co_filename, self.home)
        ):
            return
        names = _names_in(code)
        for name in names:
            value = function.__globals__.get(name)
            if self.libraries and issubclass(type(value), types.ModuleType):
                yield from (
                    (f"{name}.{each}", vars(value).get(each), vars(value), each) for each in names
                )
            else:
                yield name, value, function.__globals__, name
