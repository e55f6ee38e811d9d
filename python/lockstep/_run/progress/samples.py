"""Counts the samples that a script trains on, from the indices that its DataLoader's batch sampler
yields.

The training data is that of the iterator which was read last before a step. The shape of a batch is
never used, because its first dimension need not count samples.
"""

from __future__ import annotations

import collections
import operator
import time
import weakref
from collections.abc import Callable, Sized
from typing import Any, NamedTuple

from ..._base.torch_private import NEXT_INDICES, batch_epoch, delivers_in_order, sampler_of
from .. import patches
from ..frameworks import loader_looks_ahead
from ..isolation import Isolated, isolated
from ..observers import Observers

MOST_PASSES = 256  # the backward passes of one step that are tracked


class Tally(NamedTuple):
    """The totals of one rank at the end of a step."""

    steps: int = 0
    fed_steps: int = 0  # the steps that a DataLoader has supplied
    samples: int = 0
    time_s: float = 0.0

    def since(self, earlier: Tally) -> Tally:
        steps, fed_steps, samples, time_s = (now - then for now, then in zip(self, earlier))
        return Tally(int(steps), int(fed_steps), int(samples), time_s)

    @property
    def is_fed(self) -> bool:
        """Returns whether a DataLoader has supplied most steps.

        A loader that is read before few steps serves something else, such as evaluation.
        """
        return self.samples > 0 and 2 * self.fed_steps > self.steps


class Delivery:
    """The batch of a backward pass. Its attributes are what the batch sampler has yielded, or
    empty."""

    batch: Any = ()
    previous: Any = ()  # only if the script may load one batch ahead

    def indices(self) -> tuple[list[object] | None, list[object] | None]:
        """Returns the indices of both batches as plain values. An IterableDataset has none."""

        def plain(batch: Any) -> list[object] | None:
            known = [each for each in batch if each is not None]
            return [
                operator.index(each) if _is_integer(each) else str(each) for each in known
            ] or None

        return plain(self.batch), plain(self.previous)


def _is_integer(index: Any) -> bool:
    return hasattr(index, "__index__") and getattr(index, "ndim", 0) == 0


class Batches:
    """The batches of one DataLoader iterator. Its workers get their indices before the script asks
    for the batch."""

    def __init__(self) -> None:
        self.requested: collections.deque[Sized] = collections.deque()
        self.epoch: int | None = None
        self.in_order = True
        self.looks_ahead: bool | None = None
        # Whether the first step has read one batch more than it has used; None before that step.
        self.may_look_ahead: bool | None = None
        self.held: Sized | None = None  # the batch that a wrapper has read ahead
        self.recent: collections.deque[Sized] = collections.deque([(), ()], maxlen=MOST_PASSES + 1)
        self.new = 0  # the batches in `recent` since the last step
        self.delivered = 0  # samples that are not yet counted for a step
        self.fed_steps = 0  # the steps that this epoch has supplied
        # Whether the step that has just ended was the second one with a batch of this epoch.
        self.has_fed_second_step = False

    def deliver(self, indices: Sized) -> None:
        """Records that the script has received the batch with these indices."""
        self.recent.append(indices if self.in_order else ())
        self.new += 1
        self.delivered += len(indices)

    def assign(self, delivery: Delivery, age: int) -> None:
        """Gives a backward pass a recent batch. An `age` of 1 means the newest batch."""
        delivery.batch = self.recent[-age]
        delivery.previous = self.recent[-age - 1] if self.may_look_ahead else ()


class Samples(Isolated):
    """Watches the DataLoaders of one rank. Any thread may read `first` and `tally`."""

    subject = "the samples per second"

    def __init__(self, observers: Observers, warn: Callable[[str], None]) -> None:
        super().__init__(warn)
        self.observers = observers
        self.iterators: weakref.WeakKeyDictionary[Any, Batches] = weakref.WeakKeyDictionary()
        self.last = Batches()
        # The backward passes of this step.
        self.passes: collections.deque[Delivery] = collections.deque(maxlen=MOST_PASSES)
        self.first = self.tally = Tally()

    def install(self) -> None:
        patches.wrap(f"{patches.LOADER}.{NEXT_INDICES}", self._count_indices)

    def _count_indices(self, next_indices: Callable[[Any], Any], iterator: Any) -> Any:
        indices = next_indices(iterator)
        self._request(iterator, indices)
        return indices

    @isolated
    def _request(self, iterator: Any, indices: Any) -> None:
        """Records the indices that an iterator has drawn from its batch sampler."""
        batches = self._batches(iterator)
        epoch = batch_epoch(iterator)
        if epoch != batches.epoch:
            # A new epoch begins, possibly with the same iterator and its persistent workers.
            batches.epoch = epoch
            batches.in_order = delivers_in_order(iterator)
            batches.held = None
            batches.requested.clear()
            batches.fed_steps = 0
            self.observers.before_epoch(batches, sampler_of(iterator), indices)
        batches.requested.append(
            indices if epoch is not None and isinstance(indices, Sized) else ()
        )

    def next_batch(self, read: Callable[[Any], Any], iterator: Any) -> Any:
        """Returns the next batch. It replaces `read`, which is the iterator's __next__()."""
        self.observers.before_batch()
        batches = self._before_batch(iterator)
        batch = read(iterator)
        self._after_batch(batches)
        self.observers.after_batch(batch)
        return batch

    @isolated
    def _before_batch(self, iterator: Any) -> Batches:
        self.last = batches = self._batches(iterator)
        if batches.held is not None:
            batches.deliver(batches.held)
        batches.held = None
        return batches

    @isolated
    def _after_batch(self, batches: Batches) -> None:
        indices = batches.requested.popleft() if batches.requested else ()
        if batches.looks_ahead is None:
            batches.looks_ahead = loader_looks_ahead()
        if batches.looks_ahead:
            batches.held = indices
        else:
            batches.deliver(indices)

    def _batches(self, iterator: Any) -> Batches:
        return self.iterators.get(iterator) or self.iterators.setdefault(iterator, Batches())

    def delivery(self) -> Delivery:
        """Returns the record of the batch of the next backward pass. It is final after the step."""
        self.passes.append(delivery := Delivery())
        self.last.assign(delivery, 1)
        return delivery

    def _match_passes(self, batches: Batches) -> None:
        """Assigns the batches of a step to its backward passes.

        A script may load all batches of a step before its first pass, as Trainer does.
        """
        passes = len(self.passes)
        is_first = batches.may_look_ahead is None
        if is_first:
            batches.may_look_ahead = not batches.looks_ahead and batches.new == passes + 1
        if batches.new == passes > 1 or (is_first and batches.may_look_ahead):
            for index, delivery in enumerate(self.passes):
                batches.assign(delivery, passes - index)
        self.passes.clear()
        batches.new = 0

    @isolated
    def after_step(self) -> None:
        """Adds the samples of the step to `tally`."""
        self._match_passes(self.last)
        size, self.last.delivered = self.last.delivered, 0
        if size > 0:
            self.last.fed_steps += 1
        self.last.has_fed_second_step = size > 0 and self.last.fed_steps == 2
        steps, fed_steps, samples, _ = self.tally
        tally = Tally(steps + 1, fed_steps + min(size, 1), samples + size, time.perf_counter())
        if steps == 0:
            self.first = tally
        self.tally = tally
