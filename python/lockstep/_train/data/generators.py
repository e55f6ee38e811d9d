"""The random number generators that the user's objects own: how to save, restore and reseed
them."""

from __future__ import annotations

import bisect
import contextlib
import random
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import torch
from torch.utils.data import ConcatDataset

from ..._base.generators import find_generators, global_generators, numpy_random, reseed
from ..._base.patching import replaced
from ..._base.search import Find
from ..seeds import derive, seed_host
from .samples import digest

# Reseeding more generators for each sample, or saving them in each step, would take too long.
MOST_GENERATORS = 256


def state_of(generator: Any) -> Any:
    if isinstance(generator, torch.Generator):
        return generator.get_state()
    if isinstance(generator, random.Random):
        return generator.getstate()
    if hasattr(generator, "bit_generator"):
        return generator.bit_generator.state
    return generator.get_state(legacy=False)


def set_state(generator: Any, state: Any) -> None:
    if isinstance(generator, random.Random):
        generator.setstate(state)
    elif hasattr(generator, "bit_generator"):
        generator.bit_generator.state = state
    else:
        generator.set_state(state)


def state_digest(generators: list[Any]) -> str:
    """Returns a hash that changes when one of the generators draws a number."""
    return digest(list(map(state_of, generators)))


@contextlib.contextmanager
def preserving(generators: list[Any], states: list[Any] | None = None) -> Iterator[None]:
    """Restores the generators' states after the block. Inside it, they have `states` if given."""
    before = list(map(state_of, generators))
    try:
        for generator, state in zip(generators, states or []):
            set_state(generator, state)
        yield
    finally:
        for generator, state in zip(generators, before):
            set_state(generator, state)


class Entropy:
    """While this is active, generators that are created without a seed get a reproducible one."""

    def __init__(self, seed: int) -> None:
        self.restart(seed)

    def restart(self, seed: int) -> None:
        self.seed = seed
        self.drawn = 0

    def draw(self, _bits: int = 0) -> int:
        self.drawn += 1
        return derive(self.seed, "entropy", self.drawn)

    @contextlib.contextmanager
    def active(self) -> Iterator[None]:
        original = random.Random.seed

        def seed(generator: random.Random, a: Any = None, version: int = 2) -> None:
            # Only the rank that downloads a dataset needs temporary names, and they must differ
            # between processes.
            creator = a is None and sys._getframe(1).f_back
            unseeded = a is None and not (
                creator and creator.f_globals.get("__name__") == "tempfile"
            )
            original(generator, self.draw() if unseeded else a, version)

        with replaced(random.Random, "seed", seed), contextlib.ExitStack() as stack:
            if hasattr(module := getattr(numpy_random(), "bit_generator", None), "randbits"):
                stack.enter_context(replaced(module, "randbits", self.draw))
            yield


class RandomStates:
    """An iterator's private states of the global generators and of the generators `owned`."""

    def __init__(self, owned: list[Any], seed: int) -> None:
        self.generators = [*global_generators(), *owned]
        self.states = list(map(state_of, self.generators))
        self.entropy = Entropy(seed)

    @contextlib.contextmanager
    def active(self) -> Iterator[None]:
        with preserving(self.generators, self.states), self.entropy.active():
            yield
            self.states = list(map(state_of, self.generators))


class SampleGenerators:
    """The generators that are reseeded for each sample: the global ones, and those that the roots
    own.

    The parts of a ConcatDataset may own too many. Those of a part are then reseeded when a sample
    is read from it.
    """

    def __init__(self, home: Path, **roots: Any) -> None:
        self.home = home
        self.enabled = True  # False: only the global ones are reseeded
        self.in_part = ""  # the path of a generator that is reseeded with its part
        # This generator is never reseeded, because there are too many. It is a path, for messages.
        self.left_out = ""
        self.common = self._select(find_generators(home, **roots))
        self.of_part: dict[int, list[Any]] = {}  # by the id of a part that has been read
        self._seed = 0
        self._reseeded: set[int] = set()  # ids, for the current sample
        self._undo: contextlib.ExitStack | None = None

    def _select(self, finds: list[Find]) -> list[Any]:
        """Returns the generators that are reseeded for every sample.

        A generator's seed derives from its position in the result, so late finds must come last.
        """
        selected = [each for each in finds if not each.late]
        if len(selected) > MOST_GENERATORS:
            selected = []
        outside = []
        for find in finds[len(selected) :]:
            if any(issubclass(type(each.value), ConcatDataset) for each in find.route()):
                self.in_part = self.in_part or find.path
            else:
                outside.append(find)
        if len(selected) + len(outside) <= MOST_GENERATORS:
            selected += outside
        else:
            self.left_out = outside[-1].path
        return [each.value for each in selected]

    def remedy(self) -> str:
        """Returns advice for a dataset whose samples are not repeatable."""
        if self.left_out:
            return (
                f"it has more than {MOST_GENERATORS} generators, such as '{self.left_out}': use "
                "fewer"
            )
        if self.in_part and not self.of_part:
            return (
                f"'{self.in_part}' is reseeded only if its part is read through "
                "ConcatDataset.__getitem__"
            )
        return "use the generators of torch, NumPy or random, and create them in __init__"

    def seed(self, seed: int) -> None:
        """Reseeds the generators for a new sample."""
        seed_host(seed)
        self._seed = seed
        self._reseeded.clear()
        self._reseed(self.common)

    def _reseed(self, generators: list[Any]) -> None:
        for generator in generators:
            if self.enabled and id(generator) not in self._reseeded:
                if self._undo:
                    self._undo.callback(set_state, generator, state_of(generator))
                reseed(generator, derive(self._seed, len(self._reseeded)))
                self._reseeded.add(id(generator))

    def reading(self) -> contextlib.AbstractContextManager[None]:
        """Returns a context in which reading a part of a ConcatDataset reseeds that part's
        generators.

        It intercepts ConcatDataset.__getitem__, because any other dataset may wrap the
        ConcatDataset.
        """
        original: Any = ConcatDataset.__getitem__

        def get_item(dataset: ConcatDataset[Any], index: int) -> Any:
            part = dataset.datasets[
                bisect.bisect_right(dataset.cumulative_sizes, index % len(dataset))
            ]
            if id(part) not in self.of_part:
                self.of_part[id(part)] = self._select(find_generators(self.home, part=part))
            self._reseed(self.of_part[id(part)])
            return original(dataset, index)

        if self.in_part:
            return replaced(ConcatDataset, "__getitem__", get_item)
        return contextlib.nullcontext()

    @contextlib.contextmanager
    def preserved(self) -> Iterator[None]:
        """Restores the reseeded generators after the block, even if set_epoch() changes them
        first."""
        common = self.common if self.enabled else []
        with preserving(common), contextlib.ExitStack() as undo, replaced(self, "_undo", undo):
            yield
