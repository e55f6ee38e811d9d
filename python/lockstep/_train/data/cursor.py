"""Reads a sampler or a stream as a plain loop does: epoch after epoch, from the beginning.

A *block* is the items that one step takes from it. Each block is a function of the seed and its
number, so any process can reach it by replaying the earlier ones, and checkpoints hold no state of
the reader.
"""

from __future__ import annotations

import collections
import contextlib
import copy
import itertools
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from ..._base.generators import find_generators
from ..._base.library import DATA, LockstepError
from ..._base.messages import as_error
from ..seeds import derive, seed_host
from .generators import MOST_GENERATORS, RandomStates, preserving, state_of


def set_epoch(iterable: Any, epoch: int) -> None:
    """Calls set_epoch() of an iterable and of its members, which BatchSampler and ChainDataset do
    not do themselves."""
    if callable(method := getattr(iterable, "set_epoch", None)):
        method(epoch)
    attributes = getattr(iterable, "__dict__", {})
    if (sampler := attributes.get("sampler")) is not None:
        set_epoch(sampler, epoch)
    if isinstance(members := attributes.get("datasets"), (list, tuple)):
        for member in members:
            set_epoch(member, epoch)


def length_of(iterable: Any) -> int | None:
    try:
        return len(iterable)
    except (TypeError, ValueError, NotImplementedError, OverflowError):
        return None


class Origin:
    """Creates an iterable, the same each time. `function` is the user's, which may use generators
    in globals."""

    def __init__(self, create: Callable[[], Any], function: Any, home: Path) -> None:
        self.create = create
        self.function = function
        self.home = home
        self.shared = self._generators(None)
        self.initial = list(map(state_of, self.shared))

    def _generators(self, iterable: Any) -> list[Any]:
        finds = find_generators(self.home, iterable=iterable, function=self.function)
        return [each.value for each in finds if not each.late or len(finds) <= MOST_GENERATORS]

    def again(self, seed: int) -> tuple[Any, RandomStates]:
        """Returns a new iterable like the first one, with the states of its generators."""
        with preserving(self.shared, self.initial):
            iterable = self.create()
            return iterable, self.states_for(iterable, seed)

    def states_for(self, iterable: Any, seed: int) -> RandomStates:
        return RandomStates(self._generators(iterable), seed)


class Cursor:
    """A position in a sampler or a stream, which moves back by creating the iterable again."""

    def __init__(self, name: str, origin: Origin, seed: int, iterable: Any = None) -> None:
        """`iterable` is an unused result of `origin`, or None to create one when it is needed."""
        self.name = name
        self.origin = origin
        self.seed = seed
        self.iterable = iterable
        self.hint_if_empty = "check its path"
        if iterable is not None:
            self.random = origin.states_for(iterable, seed)
        self._reset()

    def _reset(self) -> None:
        self.iterator: Iterator[Any] | None = None
        # These items were read by peek(), and have not been taken yet.
        self.ahead: collections.deque[Any] = collections.deque()
        self.epoch = self.offset = 0  # the position of the next item
        self.blocks = 0  # how many have been read
        self.first_block: list[Any] = []  # is kept to fill this epoch's last block
        self.failure: LockstepError | None = None

    def rewind(self) -> None:
        """Moves to the beginning. It discards the iterable, which iterating may have changed."""
        self.iterable = None
        self._reset()

    @contextlib.contextmanager
    def reading(self) -> Iterator[None]:
        """Activates the iterable's random states for the block, and remembers any error.

        Later reads raise the error again, because a generator that has raised would seem to have
        ended.
        """
        if self.failure:
            raise self.failure
        try:
            if self.iterable is None:
                self.iterable, self.random = self.origin.again(self.seed)
            with self.random.active():
                if self.iterator is None:
                    self.begin(0)
                yield
        except Exception as error:
            self.failure = as_error(error, DATA, f"reading {self.name} raised ")
            raise self.failure from None

    def begin(self, epoch: int) -> None:
        """Starts an epoch. Like items(), it must be called inside reading()."""
        seed = derive(self.seed, epoch)
        seed_host(seed)
        self.random.entropy.restart(seed)
        set_epoch(self.iterable, epoch)
        self.epoch, self.offset = epoch, 0
        self.first_block = []
        self.ahead.clear()
        self.iterator = self._iterate()

    def _iterate(self) -> Iterator[Any]:
        samples: Iterator[Any] = iter(self.iterable)
        return samples

    def _pull(self, count: int) -> Iterator[Any]:
        """Yields up to `count` new items. It drops an ended iterator, because some would start
        over."""
        assert self.iterator is not None
        for item in itertools.islice(self.iterator, count):
            count -= 1
            yield list(item) if type(item) is list else item  # a batch sampler may reuse its list
        if count:
            self.iterator = iter(())

    def items(self, count: int) -> Iterator[Any]:
        """Yields the next `count` items, or fewer at the end of the epoch."""
        buffered = min(count, len(self.ahead))
        for item in itertools.chain(
            (self.ahead.popleft() for _ in range(buffered)), self._pull(count - buffered)
        ):
            self.offset += 1
            yield item

    def skip(self, count: int) -> None:
        collections.deque(self.items(count), maxlen=0)

    def peek(self, count: int) -> list[Any]:
        """Returns the first items of the first epoch. The caller must not modify them."""
        if self.epoch or self.offset:
            self.rewind()
        if count > len(self.ahead):
            with self.reading():
                self.ahead += self._pull(count - len(self.ahead))
        if not self.ahead:
            raise LockstepError(f"{self.name} has no samples", self.hint_if_empty, DATA)
        return list(itertools.islice(self.ahead, count))

    def block(self, number: int, size: int, wraps: bool, wanted: range) -> list[Any]:
        """Returns the items of block `number` at the offsets `wanted`.

        The other items are discarded at once, because they may fill much memory.
        """
        failed_here = self.failure and number == self.blocks - 1
        if number < self.blocks and not failed_here:
            self.rewind()
        with self.reading():
            while self.blocks < number:
                self._next_block(size, wraps, range(0))
            return self._next_block(size, wraps, wanted)

    def _next_block(self, size: int, wraps: bool, wanted: range) -> list[Any]:
        """Reads the next block, in a new epoch if necessary, and returns its `wanted` items.

        The last items of an epoch are dropped or, with `wraps`, completed with its first ones.
        """
        self.blocks += 1
        for renewed in False, False, True:
            start = self.offset
            kept = self._take(size, wanted, remember=wraps and start == 0)
            count = self.offset - start
            if count == size:
                return kept
            if count and wraps:
                missing = zip(range(count, size), itertools.cycle(self.first_block))
                return kept + [copy.deepcopy(item) for offset, item in missing if offset in wanted]
            if renewed or (count and start == 0):
                break
            if self.offset == 0:  # the iterable wraps an iterator that is used up
                self.iterable = self.origin.create()
            self.begin(self.epoch + 1 if self.offset else self.epoch)
        hint = "lower the batch size, or set data.tail to wrap" if count else self.hint_if_empty
        message = f"{self.name} has {count} samples in epoch {self.epoch}, but a step takes {size}"
        raise LockstepError(message, hint, DATA)

    def _take(self, size: int, wanted: range, remember: bool) -> list[Any]:
        """Reads up to `size` items, and returns those at the offsets `wanted`. With `remember`, it
        copies all of them to `first_block`."""
        kept = []
        for offset, item in enumerate(self.items(size)):
            if remember:
                self.first_block.append(copy.deepcopy(item))
            if offset in wanted:
                kept.append(item)
        return kept
