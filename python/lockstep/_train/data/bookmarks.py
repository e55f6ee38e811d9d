"""Shortens the replay of a stream that has state_dict() and load_state_dict().

Its reader saves the state in RUN/streams from time to time. These files are a cache, outside the
checkpoints. A state often omits something, such as a shuffle buffer, so it is used only if it
reproduces the samples that followed it.
"""

from __future__ import annotations

import contextlib
import pickle
import time
from pathlib import Path
from typing import Any

from ..._base.swallowed import swallowed
from ..._base.kept.code import replacing
from .cursor import Cursor
from .samples import content_digest

SHORTEST_INTERVAL_S, LONGEST_INTERVAL_S = 1.0, 60.0  # the interval doubles after each bookmark
KEPT = 16  # files per stream


class Bookmarks:
    """Reads the blocks of one stream. A bookmark is its state before a block, with a digest of that
    block."""

    def __init__(self, cursor: Cursor, name: str) -> None:
        self.cursor = cursor
        self.name = name
        self.interval_s = SHORTEST_INTERVAL_S
        self.due_at = time.monotonic() + self.interval_s

    def block(self, number: int, size: int, wraps: bool, wanted: range, run: str) -> list[Any]:
        """Returns the same as Cursor.block(), and uses and saves bookmarks in the run directory.

        With `wraps` there are no bookmarks, because the state lacks the samples that complete an
        epoch.
        """
        cursor = self.cursor
        directory = Path(run, "streams", f"{self.name}-{size}")
        if not run or wraps:
            return cursor.block(number, size, wraps, wanted)
        if number != cursor.blocks:
            self._jump(directory, number, size)
        due = time.monotonic() > self.due_at and number == cursor.blocks > 0 and not cursor.ahead
        state = self._state() if due else None
        items = cursor.block(number, size, wraps, wanted)
        digest = content_digest(items) if state else ""
        if digest:
            with contextlib.suppress(OSError):
                save(directory, number, pickle.dumps((state, wanted, digest)))
        return items

    def _state(self) -> bytes | None:
        """Returns the pickled state of the stream, or None if it has none. Schedules the next
        bookmark."""
        cursor = self.cursor
        self.interval_s = min(2 * self.interval_s, LONGEST_INTERVAL_S)
        self.due_at = time.monotonic() + self.interval_s
        if hasattr(cursor.iterable, "load_state_dict"):
            random = cursor.random.states, cursor.random.entropy.drawn
            # If the state cannot be pickled, a resume replays the stream from its beginning.
            with swallowed(pickle.PicklingError, TypeError, AttributeError):
                return pickle.dumps(
                    (cursor.iterable.state_dict(), cursor.epoch, cursor.offset, random)
                )
        return None

    def _jump(self, directory: Path, number: int, size: int) -> None:
        """Moves the cursor past the latest bookmark before the block `number`, if that is a
        shortcut."""
        cursor = self.cursor
        start = cursor.blocks if cursor.blocks < number else 0
        if not (useful := [each for each in numbers_in(directory) if start < each < number]):
            return
        with swallowed(OSError, EOFError, pickle.UnpicklingError):
            state, wanted, digest = pickle.loads((directory / str(useful[-1])).read_bytes())
            own, epoch, offset, (states, drawn) = pickle.loads(state)
            cursor.rewind()
            with cursor.reading():
                cursor.begin(epoch)
                cursor.iterable.load_state_dict(own)
                cursor.iterator = iter(cursor.iterable)
            cursor.blocks, cursor.offset = useful[-1], offset
            cursor.random.states, cursor.random.entropy.drawn = states, drawn
            if content_digest(cursor.block(useful[-1], size, False, wanted)) == digest:
                return
        cursor.rewind()


def numbers_in(directory: Path) -> list[int]:
    return sorted(int(each.name) for each in directory.glob("*") if each.name.isdigit())


def save(directory: Path, number: int, content: bytes) -> None:
    """Writes a bookmark, and removes one if there are too many.

    The last checkpoint may be of any age, so old bookmarks are thinned out instead of dropped.
    """
    directory.mkdir(parents=True, exist_ok=True)
    with replacing(directory / str(number)) as partial:
        partial.write_bytes(content)
    earlier = [0, *(each for each in numbers_in(directory) if each <= number)]
    if len(earlier) > KEPT + 1:
        inner = range(1, len(earlier) - 1)
        closest = min(
            inner, key=lambda i: (earlier[i + 1] - earlier[i - 1]) / (number - earlier[i])
        )
        (directory / str(earlier[closest])).unlink()
