"""Counts the samples that a script trains on, from the indices that its DataLoader's batch sampler yields.

The training data is that of the iterator which was read last before a step. The shape of a batch is never used,
because its first dimension need not count samples.
"""

from __future__ import annotations

import collections
import functools
import time
import weakref
from collections.abc import Callable, Sized
from typing import Any, NamedTuple

from ..._base.torch_private import NEXT_INDICES, batch_epoch
from .. import patches
from ..frameworks import loader_looks_ahead
from ..isolation import Observer, isolated


class Tally(NamedTuple):
    """The totals of one rank at the end of a step."""

    steps: int = 0
    fed_steps: int = 0  # that a DataLoader supplied
    samples: int = 0
    time_s: float = 0.0

    def since(self, earlier: Tally) -> Tally:
        steps, fed_steps, samples, time_s = (now - then for now, then in zip(self, earlier))
        return Tally(int(steps), int(fed_steps), int(samples), time_s)

    @property
    def is_fed(self) -> bool:
        """A DataLoader that is read before few steps serves something else, such as evaluation."""
        return self.samples > 0 and 2 * self.fed_steps > self.steps


class Batches:
    """The batch sizes of one iterator. Workers get their indices before the script asks for the batch."""

    def __init__(self) -> None:
        self.requested: collections.deque[int] = collections.deque()
        self.epoch: int | None = None
        self.looks_ahead: bool | None = None
        self.held = 0  # by a wrapper that looks ahead
        self.delivered = 0  # and not yet counted for a step


class Samples(Observer):
    """Watches the DataLoaders of one rank. Any thread may read `first` and `tally`."""

    subject = "the samples per second"

    def __init__(self) -> None:
        self.iterators: weakref.WeakKeyDictionary[Any, Batches] = weakref.WeakKeyDictionary()
        self.last = Batches()
        self.first = self.tally = Tally()

    def install(self) -> None:
        patches.install(f"{patches.LOADER}.{NEXT_INDICES}", self._counting)

    def _counting(self, next_indices: Callable[[Any], Any]) -> Callable[[Any], Any]:
        @functools.wraps(next_indices)
        def count_indices(iterator: Any) -> Any:
            indices = next_indices(iterator)
            self._request(iterator, indices)
            return indices

        return count_indices

    @isolated
    def _request(self, iterator: Any, indices: Any) -> None:
        batches = self._batches(iterator)
        epoch = batch_epoch(iterator)
        if epoch != batches.epoch:  # persistent workers have started again
            batches.epoch = epoch
            batches.held = 0
            batches.requested.clear()
        batches.requested.append(len(indices) if epoch is not None and isinstance(indices, Sized) else 0)

    def next_batch(self, read: Callable[[Any], Any], iterator: Any) -> Any:
        """timing/phases.py calls it in place of `read`, the iterator's __next__()."""
        batches = self._before_batch(iterator)
        batch = read(iterator)
        self._after_batch(batches)
        return batch

    @isolated
    def _before_batch(self, iterator: Any) -> Batches:
        self.last = batches = self._batches(iterator)
        batches.delivered += batches.held
        batches.held = 0
        return batches

    @isolated
    def _after_batch(self, batches: Batches) -> None:
        size = batches.requested.popleft() if batches.requested else 0
        if batches.looks_ahead is None:
            batches.looks_ahead = loader_looks_ahead()
        if batches.looks_ahead:
            batches.held = size
        else:
            batches.delivered += size

    def _batches(self, iterator: Any) -> Batches:
        return self.iterators.get(iterator) or self.iterators.setdefault(iterator, Batches())

    @isolated
    def after_step(self) -> None:
        size, self.last.delivered = self.last.delivered, 0
        steps, fed_steps, samples, _ = self.tally
        tally = Tally(steps + 1, fed_steps + (size > 0), samples + size, time.perf_counter())
        if steps == 0:
            self.first = tally
        self.tally = tally
