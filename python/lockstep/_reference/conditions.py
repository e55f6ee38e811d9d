"""The conditions under which both sides of a comparison run: equal seeds, and short epochs with the
real last batch."""

from __future__ import annotations

import collections
import itertools
import math
import zlib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import torch

from .._base.generators import find_generators, global_generators, reseed
from . import noise
from .plan import Shortening

MOST_GENERATORS = 64  # of one object
MOST_BATCHES = 1_000_000  # a batch sampler with more has no last batch
LEAST_SAMPLES = 3  # to which a batch is cut, so that two ranks still get unequal parts


def is_batch(item: Any) -> bool:
    """Whether a sampler has yielded several indices."""
    return isinstance(item, (list, tuple, range)) or getattr(item, "ndim", 0) == 1


class Conditions:
    """Seeds the global generators, and those of the object that is about to draw, by what it draws
    them for."""

    def __init__(self, file: str, shortening: Shortening | None, salt: int = 0) -> None:
        """Another `salt` changes the numbers that may differ between a batch and its parts."""
        self.home = Path(file).parent
        self.shortening, self.salt = shortening, salt
        self.owned: dict[int, tuple[Any, list[Any]]] = {}

    def seed(self, owner: Any, *purpose: Any) -> None:
        if id(owner) not in self.owned:
            finds = find_generators(
                self.home, libraries=not isinstance(owner, torch.nn.Module), owner=owner
            )
            self.owned[id(owner)] = owner, [each.value for each in finds[:MOST_GENERATORS]]
        gpu = (
            [torch.cuda.default_generators[torch.cuda.current_device()]]
            if torch.cuda.is_initialized()
            else []
        )
        for generator in *global_generators(), *gpu, *self.owned[id(owner)][1]:
            reseed(generator, zlib.crc32(repr(purpose).encode()))

    def seed_pass(self, model: Any, purpose: str, step: int) -> None:
        """`purpose` is "model", "optimizer", "epoch" or the name of a hook."""
        self.seed(model, purpose, step, self.salt)

    def sample(self, getter: Callable[[Any], Any], key: Any) -> Any:
        """`getter` is the __getitem__ or, for a list, the __getitems__ of a dataset."""
        several = isinstance(key, list)
        self.seed(
            getattr(getter, "__self__", getter),
            "sample",
            ("several", self.salt) if several else key,
        )
        with noise.fixed(0 if several else None):
            return getter(key)

    def collate(self, function: Callable[[Any], Any], samples: Any) -> Any:
        self.seed(getattr(function, "func", function), "collate", self.salt)
        with noise.fixed(0):
            return function(samples)

    def most_items(self) -> int | None:
        """Of a stream or of a sampler of single indices. One is left over, for a partial evaluation
        batch."""
        return self.shortening and self.shortening.steps * self.shortening.batch + 1 or None

    def epoch(self, iterable: Iterable[Any], epoch: int, is_sampler: bool) -> Iterator[Any]:
        """The items of one epoch. A shortened one uses up an iterator, as a whole one would."""
        if isinstance(iterable, Iterator) and id(iterable) in self.owned:
            return
        items = self._seeded(iterable, epoch)
        for first in items:
            everything = itertools.chain([first], items)
            if self.shortening and is_sampler and is_batch(first):
                yield from _first_and_last(everything, self.shortening)
            else:
                yield from itertools.islice(everything, self.most_items())
            return

    def _seeded(self, iterable: Iterable[Any], epoch: int) -> Iterator[Any]:
        self.seed(iterable, "iterator", epoch)
        items = iter(iterable)
        for number in range(self.most_items() or MOST_BATCHES):
            self.seed(iterable, "item", epoch, number)
            try:
                yield next(items)
            except StopIteration:
                return
        yield from items


def _first_and_last(batches: Iterator[Any], shortening: Shortening) -> Iterator[list[Any]]:
    def cut(batch: Any) -> list[Any]:
        return list(batch)[: max(math.ceil(len(batch) / shortening.divisor), LEAST_SAMPLES)]

    yield from map(cut, itertools.islice(batches, shortening.steps - 1))
    yield from collections.deque(map(cut, itertools.islice(batches, MOST_BATCHES)), maxlen=1)
