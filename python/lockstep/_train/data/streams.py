"""Iterable datasets: dataset(split) as one stream, or stream(split, index, count) as several.

The streams of a run form `lanes` x `turns`. A global batch is divided evenly among the lanes, and
each lane uses its streams in turn, one per step. With a lane per rank and a turn per worker, that
is the order of DDP with DataLoader. The run records both numbers, so it has the same batches on any
other number of ranks and workers.
"""

from __future__ import annotations

import copy
import inspect
import random
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from torch.utils.data import IterableDataset

from ..._base.library import DATA, LockstepError
from ..recipe.script import Script
from ..seeds import derive
from .bookmarks import Bookmarks
from .cursor import Cursor, length_of


class StreamRequest(NamedTuple):
    """Everything that determines a microbatch of the training streams."""

    position: int
    size: int
    global_batch: int
    window: int  # how many samples from `position` on this rank may need in the same step
    run: str  # the directory for bookmarks; empty: none


def is_stream(dataset: Any) -> bool:
    indexed = hasattr(dataset, "__len__") and hasattr(dataset, "__getitem__")
    return isinstance(dataset, IterableDataset) or (isinstance(dataset, Iterable) and not indexed)


def defines_stream(script: Script) -> bool:
    """Returns whether the file has stream(split, index, count), and not just a function of that
    name."""
    if not inspect.isfunction(function := getattr(script.module, "stream", None)):
        return False
    return list(inspect.signature(function).parameters)[1:3] == ["index", "count"]


def stream_grid(script: Script, ranks: int, workers: int) -> tuple[int, int]:
    """Returns the lanes and turns of a new run, from the model file's `streams` if it has that
    variable."""
    given = getattr(script.module, "streams", (ranks, max(workers, 1)))
    grid = given if isinstance(given, tuple) else (given, 1)
    if len(grid) != 2 or not all(isinstance(each, int) and each > 0 for each in grid):
        hint = (
            "set it to the number of streams per step, or to that and the number of steps after "
            "which they recur"
        )
        raise LockstepError(
            f"`streams` is {given!r}, instead of one or two positive integers", hint
        )
    return grid[0], grid[1]


def seed_web_dataset(dataset: Any, seed: int) -> None:
    """Seeds the shuffling and resampling of a WebDataset, which by default use the process ID and
    the time."""
    stages = getattr(dataset, "__dict__", {}).get("pipeline")
    if not isinstance(stages, list):
        return
    for number, stage in enumerate(stages):
        own = derive(seed, number)
        kind = type(stage).__name__
        if not type(stage).__module__.startswith("webdataset."):
            continue
        if kind == "FilterFunction" and getattr(stage.f, "__name__", "") == "_shuffle":
            if len(stage.args) < 3 and stage.kw.get("rng") is None and stage.kw.get("seed") is None:
                stage.kw["rng"] = random.Random(own)
        elif kind.startswith("ResampledShard") and not stage.deterministic:
            vars(stage).update(deterministic=True, seed=own % 2**31, worker_seed=int)
        seed_web_dataset(stage, own)


class Stream:
    """The first `size` samples of a stream as a map-style dataset. It is fast only for ascending
    indices."""

    def __init__(self, cursor: Cursor) -> None:
        self.cursor = cursor
        self.dataset = cursor.iterable
        self.length = length_of(self.dataset)
        self.size = self.length

    def __len__(self) -> int:
        if self.size is None:
            self.size = self.count(2**62)
        return self.size

    def __getitem__(self, index: int) -> Any:
        return self.samples([index], peek=False)[0]

    def count(self, limit: int) -> int:
        """Reads the stream from its beginning, and returns its number of samples, at most
        `limit`."""
        self.cursor.peek(1)
        with self.cursor.reading():
            self.cursor.skip(limit)
        return self.cursor.offset

    def samples(self, indices: Sequence[int], peek: bool) -> list[Any]:
        """Returns the samples at these indices. With `peek`, it copies them from the buffered start
        of the stream, and indices beyond the end wrap around."""
        if peek:
            head = self.cursor.peek(max(indices) + 1)
            return [copy.deepcopy(head[index % len(head)]) for index in indices]
        if min(indices) < self.cursor.offset:
            self.cursor.rewind()
        found: dict[int, Any] = {}
        with self.cursor.reading():
            for index in sorted(set(indices)):
                self.cursor.skip(index - self.cursor.offset)
                if not (items := list(self.cursor.items(1))):
                    message = (
                        f"{self.cursor.name} ended after {self.cursor.offset} of {self.size} "
                        "samples"
                    )
                    raise LockstepError(
                        message, "give it the same samples each time, and a correct __len__", DATA
                    )
                found[index] = items[0]
        return [found[index] for index in indices]


@dataclass
class Lanes:
    """Reads the training streams. A process opens only those from which it is asked for samples."""

    lanes: int
    turns: int
    cursor_for: Callable[[int], Cursor]  # opens the stream with this index
    wraps: bool
    key: str  # changes with everything that defines the streams
    readers: dict[int, Bookmarks] = field(default_factory=dict)
    # For each lane, these are the step, the offsets and the samples that were read last.
    current: dict[int, tuple[int, range, list[Any]]] = field(default_factory=dict)

    def samples(self, request: StreamRequest) -> list[Any]:
        """Returns the samples of a microbatch, which may come from several lanes."""
        step, start = divmod(request.position, request.global_batch)
        samples = []
        first, last = (
            slot * self.lanes // request.global_batch for slot in (start, start + request.size - 1)
        )
        for lane in range(first, last + 1):
            begin, end = (
                -(-each * request.global_batch // self.lanes) for each in (lane, lane + 1)
            )
            needed = range(max(start, begin) - begin, min(start + request.size, end) - begin)
            held_step, held, items = self.current.get(lane, (-1, range(0), []))
            if held_step != step or needed[0] not in held or needed[-1] not in held:
                held = range(
                    max(start - request.window + request.size, begin) - begin,
                    start + request.window - begin,
                )
                reader = self._reader(lane * self.turns + step % self.turns)
                items = reader.block(
                    step // self.turns, end - begin, wraps=self.wraps, wanted=held, run=request.run
                )
                self.current[lane] = step, held, items
            samples += items[needed.start - held.start : needed.stop - held.start]
        return samples

    def _reader(self, index: int) -> Bookmarks:
        if index not in self.readers:
            self.readers[index] = Bookmarks(self.cursor_for(index), f"{self.key}-{index}")
        return self.readers[index]
