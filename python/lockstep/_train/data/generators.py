"""The random number generators that datasets, transforms and samplers own."""

from __future__ import annotations

import collections
import contextlib
import functools
import itertools
import random
import sys
import sysconfig
import types
from collections.abc import Iterator
from typing import Any

import torch

from ..seeds import derive, seed_host

SEARCH_LIMIT = 100_000  # objects, which bounds the search to a fraction of a second
LONG = 256  # entries; a longer container holds samples rather than transforms
LIBRARIES = tuple(sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib"))
LEAVES = (str, bytes, int, float, type(None), torch.Tensor, types.ModuleType)


def numpy_random() -> Any:
    return sys.modules["numpy"].random if "numpy" in sys.modules else None


def global_generators() -> list[Any]:
    numpy = numpy_random()
    return [torch.default_generator, vars(random)["_inst"], *([numpy.mtrand._rand] if numpy else [])]


def names_in(code: types.CodeType) -> list[str]:
    nested = [each for each in code.co_consts if isinstance(each, types.CodeType)]
    return [*code.co_names, *itertools.chain.from_iterable(map(names_in, nested))]


def used_by(function: types.FunctionType) -> Iterator[Any]:
    """Its closure, and for the user's code also the globals and module attributes that it names."""
    for cell in function.__closure__ or ():
        with contextlib.suppress(ValueError):  # not assigned yet
            yield cell.cell_contents
    yield from function.__defaults__ or ()
    file = function.__code__.co_filename
    if file.startswith(LIBRARIES) or "site-packages" in file:
        return
    names = names_in(function.__code__)
    for value in map(function.__globals__.get, names):
        yield from map(vars(value).get, names) if isinstance(value, types.ModuleType) else [value]


def references(item: Any) -> list[Any]:
    """Reads no properties, so no code of the user runs."""
    kind = type(item)
    if kind is types.FunctionType:
        return list(used_by(item))
    if kind in (types.MethodType, types.BuiltinMethodType):
        return [item.__self__, getattr(item, "__func__", None)]
    if kind in (staticmethod, classmethod, property):
        return [item.fget if kind is property else item.__func__]
    if issubclass(kind, type):
        return [*item.__bases__, *(value for name, value in vars(item).items() if name != "__init__")]
    found: list[Any] = [kind]
    if issubclass(kind, functools.partial):
        found += [item.func, item.args, item.keywords]
    elif base := next((each for each in (dict, list, tuple) if issubclass(kind, each)), None):
        entries = dict.values(item) if base is dict else base.__iter__(item)
        found += itertools.islice(entries, LONG) if base.__len__(item) <= LONG else []
    with contextlib.suppress(AttributeError):
        found += object.__getattribute__(item, "__dict__").values()
    for slot in itertools.chain.from_iterable(
        vars(each).values() for each in kind.__mro__ if "__slots__" in vars(each)
    ):
        with contextlib.suppress(AttributeError):
            found += [slot.__get__(item)] if isinstance(slot, types.MemberDescriptorType) else []
    return found


def find_generators(*roots: Any) -> list[Any]:
    """All that the roots can reach, except the global ones, in an order that is the same in every process."""
    numpy = numpy_random()
    kinds = (torch.Generator, random.Random, *((numpy.Generator, numpy.RandomState) if numpy else ()))
    seen = {id(each): each for each in global_generators()}
    found, pending = [], collections.deque(roots)
    while pending and len(seen) < SEARCH_LIMIT:
        item = pending.popleft()
        if issubclass(type(item), LEAVES) or id(item) in seen:
            continue
        seen[id(item)] = item
        if not issubclass(type(item), kinds):
            pending += references(item)
        elif not isinstance(item, random.SystemRandom):
            found.append(item)
    return found


def state_of(generator: Any) -> Any:
    if isinstance(generator, torch.Generator):
        return generator.get_state()
    if isinstance(generator, random.Random):
        return generator.getstate()
    return generator.bit_generator.state if hasattr(generator, "bit_generator") else generator.get_state(legacy=False)


def set_state(generator: Any, state: Any) -> None:
    if isinstance(generator, random.Random):
        generator.setstate(state)
    elif hasattr(generator, "bit_generator"):
        generator.bit_generator.state = state
    else:
        generator.set_state(state)


def reseed(generator: Any, seed: int) -> None:
    if isinstance(generator, torch.Generator):
        generator.manual_seed(seed)
    elif isinstance(generator, random.Random):
        generator.seed(seed)
    elif hasattr(generator, "bit_generator"):
        generator.bit_generator.state = type(generator.bit_generator)(seed).state
    elif type(generator._bit_generator).__name__ == "MT19937":
        generator.seed(divmod(seed, 2**32))
    else:
        generator.set_state(type(generator._bit_generator)(seed).state)


@contextlib.contextmanager
def preserving(generators: list[Any]) -> Iterator[None]:
    states = list(map(state_of, generators))
    try:
        yield
    finally:
        for generator, state in zip(generators, states):
            set_state(generator, state)


class Entropy:
    """While it is entered, generators that are created without a seed get theirs from it instead of from the system."""

    def __init__(self, seed: int) -> None:
        self.seed, self.drawn = seed, 0

    def draw(self, _bits: int = 0) -> int:
        self.drawn += 1
        return derive(self.seed, "entropy", self.drawn)

    def __enter__(self) -> Entropy:
        original = random.Random.seed

        def seed(generator: random.Random, a: Any = None, version: int = 2) -> None:
            # Only the rank that downloads a dataset needs temporary names, and they must differ between processes.
            creator = a is None and sys._getframe(1).f_back
            unseeded = a is None and not (creator and creator.f_globals.get("__name__") == "tempfile")
            original(generator, self.draw() if unseeded else a, version)

        patches: list[tuple[Any, str, Any]] = [(random.Random, "seed", seed)]
        if hasattr(module := getattr(numpy_random(), "bit_generator", None), "randbits"):
            patches.append((module, "randbits", self.draw))
        self.originals = [(owner, name, getattr(owner, name)) for owner, name, _ in patches]
        for patch in patches:
            setattr(*patch)
        return self

    def __exit__(self, *_: object) -> None:
        for original in self.originals:
            setattr(*original)


class RandomStates:
    """The states that an iterator sees of the global generators and of `owned`, whoever else uses those meanwhile."""

    def __init__(self, owned: list[Any], seed: int) -> None:
        self.generators, self.entropy = [*global_generators(), *owned], Entropy(seed)
        self.states = list(map(state_of, self.generators))

    def seed_globals(self, seed: int) -> None:
        """Call it inside active()."""
        seed_host(seed)
        self.entropy.seed, self.entropy.drawn = seed, 0

    @contextlib.contextmanager
    def active(self) -> Iterator[None]:
        with preserving(self.generators), self.entropy:
            for generator, state in zip(self.generators, self.states):
                set_state(generator, state)
            yield
            self.states = list(map(state_of, self.generators))
