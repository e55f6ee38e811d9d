"""The conditions under which both the recorded run and the reference train.

Both sides get the same random numbers, because the generators are seeded anew for each sample,
batch and pass. Both shorten an epoch to a few steps, the last of which has the real last batch.
"""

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

MOST_GENERATORS = 64  # at most this many generators of one object are seeded
MOST_BATCHES = 1_000_000  # the search for a sampler's last batch ends here, in case it is endless
LEAST_SAMPLES = 3  # a shortened batch keeps this many, so that two ranks still get unequal parts


def is_batch(item: Any) -> bool:
    """Returns whether an item of a sampler is a batch of indices instead of a single index."""
    return isinstance(item, (list, tuple, range)) or getattr(item, "ndim", 0) == 1


class Conditions:
    """Calls the user's datasets, samplers and collate() with reproducible seeds, and shortens
    epochs."""

    def __init__(self, file: str, shortening: Shortening | None, salt: int = 0) -> None:
        """`salt` changes the seeds of passes and whole batches, but not those of single samples."""
        self.home = Path(file).parent
        self.shortening, self.salt = shortening, salt
        # The id() of each object that was seeded maps to that object and its own generators.
        self.owned: dict[int, tuple[Any, list[Any]]] = {}

    def seed(self, owner: Any, *purpose: Any) -> None:
        """Seeds the global generators, and the generators that `owner` holds, with a hash of
        `purpose`.

        The same purpose, such as ("sample", 17), thus gets the same numbers in any process and
        order.
        """
        if id(owner) not in self.owned:
            is_model = isinstance(owner, torch.nn.Module)
            finds = find_generators(self.home, libraries=not is_model, owner=owner)
            self.owned[id(owner)] = owner, [each.value for each in finds[:MOST_GENERATORS]]
        generators = list(global_generators())
        if torch.cuda.is_initialized():
            generators.append(torch.cuda.default_generators[torch.cuda.current_device()])
        for generator in *generators, *self.owned[id(owner)][1]:
            reseed(generator, zlib.crc32(repr(purpose).encode()))

    def seed_pass(self, model: Any, purpose: str, step: int) -> None:
        """Seeds the generators for one part of a step: "model", "optimizer", "epoch" or a hook's
        name."""
        self.seed(model, purpose, step, self.salt)

    def sample(self, getter: Callable[[Any], Any], key: Any) -> Any:
        """Returns getter(key) with seeded generators.

        `getter` is a dataset's __getitem__(), or its __getitems__() if `key` is a list of indices.
        """
        several = isinstance(key, list)
        dataset = getattr(getter, "__self__", getter)
        self.seed(dataset, "sample", ("several", self.salt) if several else key)
        with noise.fixed(0 if several else None):
            return getter(key)

    def collate(self, function: Callable[[Any], Any], samples: Any) -> Any:
        """Returns function(samples), with random numbers that do not depend on the size of the
        batch."""
        self.seed(getattr(function, "func", function), "collate", self.salt)
        with noise.fixed(0):
            return function(samples)

    def most_items(self) -> int | None:
        """Returns how many samples a shortened epoch reads from a stream or a sampler, or None for
        all.

        The number exceeds the full batches by one, so that an evaluation ends with a partial batch.
        """
        if self.shortening is None:
            return None
        return self.shortening.steps * self.shortening.batch + 1

    def epoch(self, iterable: Iterable[Any], epoch: int, is_sampler: bool) -> Iterator[Any]:
        """Yields the items of a sampler or a stream for one epoch, which may be shortened.

        An iterator yields nothing after its first epoch, because a complete epoch would exhaust it.
        """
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
        """Yields the items of `iterable`, and seeds the generators before each one that is used."""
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
    """Yields the first batches and the last batch of an epoch, each cut to the shortened size."""

    def cut(batch: Any) -> list[Any]:
        return list(batch)[: max(math.ceil(len(batch) / shortening.divisor), LEAST_SAMPLES)]

    yield from map(cut, itertools.islice(batches, shortening.steps - 1))
    yield from collections.deque(map(cut, itertools.islice(batches, MOST_BATCHES)), maxlen=1)
